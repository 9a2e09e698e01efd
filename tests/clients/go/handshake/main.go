// Command handshake meets a server with Go's TLS, as etcd's clients and kubeadm do.
//
//	handshake issue DIR ML-DSA-44|ML-DSA-65|ML-DSA-87   writes ca, server and client .pem and .key
//	handshake get DIR URL COUNT                         prints the key exchange of each connection
package main

import (
	"crypto/mldsa"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"time"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func write(path, label string, der []byte) {
	text := pem.EncodeToMemory(&pem.Block{Type: label, Bytes: der})
	if err := os.WriteFile(path, text, 0o600); err != nil {
		log.Fatal(err)
	}
}

func issue(dir string, parameters mldsa.Parameters) {
	var issuer *x509.Certificate
	var issuerKey *mldsa.PrivateKey
	for _, name := range []string{"ca", "server", "client"} {
		key := must(mldsa.GenerateKey(parameters))
		subject := &x509.Certificate{
			Subject:               pkix.Name{CommonName: name},
			NotBefore:             time.Now().Add(-time.Hour),
			NotAfter:              time.Now().Add(24 * time.Hour),
			IPAddresses:           []net.IP{net.IPv4(127, 0, 0, 1)},
			IsCA:                  issuer == nil,
			BasicConstraintsValid: true,
		}
		if issuer == nil {
			issuer, issuerKey = subject, key
		}
		der := must(x509.CreateCertificate(rand.Reader, subject, issuer, key.Public(), issuerKey))
		write(filepath.Join(dir, name+".pem"), "CERTIFICATE", der)
		write(filepath.Join(dir, name+".key"), "PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(key)))
	}
}

func get(dir, url string, count int) {
	file := func(name string) string { return filepath.Join(dir, name) }
	config := &tls.Config{
		RootCAs:      x509.NewCertPool(),
		Certificates: []tls.Certificate{must(tls.LoadX509KeyPair(file("client.pem"), file("client.key")))},
	}
	config.RootCAs.AppendCertsFromPEM(must(os.ReadFile(file("ca.pem"))))
	transport := &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: true, DisableKeepAlives: true}
	client := &http.Client{Transport: transport}
	for range count {
		response := must(client.Get(url + "/version"))
		if err := response.Body.Close(); err != nil || response.StatusCode != http.StatusOK {
			log.Fatal(response.Status, err)
		}
		fmt.Println(response.TLS.CurveID)
	}
}

func main() {
	switch args := os.Args[1:]; {
	case len(args) == 3 && args[0] == "issue":
		for _, parameters := range []mldsa.Parameters{mldsa.MLDSA44(), mldsa.MLDSA65(), mldsa.MLDSA87()} {
			if parameters.String() == args[2] {
				issue(args[1], parameters)
				return
			}
		}
		log.Fatal("unknown algorithm ", args[2])
	case len(args) == 4 && args[0] == "get":
		get(args[1], args[2], must(strconv.Atoi(args[3])))
	default:
		log.Fatal("usage: handshake issue DIR ALGORITHM | handshake get DIR URL COUNT")
	}
}
