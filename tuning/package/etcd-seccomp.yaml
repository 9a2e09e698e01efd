# A kubeadm patch that lets Stoa use io_uring (docs/operate/kubernetes.md). The node needs
# seccomp.json as /var/lib/kubelet/seccomp/stoa.json. The pod's sandbox keeps its own profile.
spec:
  containers:
  - name: etcd
    securityContext:
      seccompProfile:
        type: Localhost
        localhostProfile: stoa.json
