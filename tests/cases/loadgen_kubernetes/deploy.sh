#!/usr/bin/env bash
# Acts as user and kubelet towards a real control plane: the kube-apiserver on PORT and its
# controllers. The test ends it if a wait takes too long.
set -euxo pipefail
core=api/v1/namespaces/default name=app-000000 node=node-000000 now=2030-01-01T00:00:00.000000Z

# call METHOD PATH [JQ-EXPRESSION]
call() {
    local type=json
    [ "$1" != PATCH ] || type=merge-patch+json
    curl -fksS --noproxy '*' --oauth2-bearer admin -A kubelet -H "Content-Type: application/$type" \
        -X "$1" "https://127.0.0.1:$PORT/$2" ${3:+-d "$(jq -nc "${3//\'/\"}")"}
}
await() { until [ "$(call GET "$1" | jq "$2")" = true ]; do sleep 0.2; done; }

await $core/serviceaccounts '.items != []'
uid=$(call POST api/v1/nodes "{metadata: {name: '$node'}}" | jq .metadata.uid)
call POST apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases "{metadata: {name: '$node',
    ownerReferences: [{apiVersion: 'v1', kind: 'Node', name: '$node', uid: $uid}]},
    spec: {holderIdentity: '$node', leaseDurationSeconds: 40, renewTime: '$now'}}"
call POST $core/services "{metadata: {name: '$name'}, spec: {selector: {app: '$name'}, ports: [{port: 80}]}}"
call POST apis/apps/v1/namespaces/default/deployments "{metadata: {name: '$name'}, spec: {replicas: 15,
    selector: {matchLabels: {app: '$name'}}, template: {metadata: {labels: {app: '$name'}},
    spec: {nodeName: '$node', containers: [{name: 'app', image: 'registry.example/app:1.0',
    ports: [{containerPort: 80}], resources: {requests: {cpu: '10m', memory: '10Mi'}}}]}}}}"
await $core/pods '.items | length == 15'
hosts=0
for pod in $(call GET $core/pods | jq -r '.items[].metadata.name'); do
    call PATCH "$core/pods/$pod/status" "{status: {phase: 'Running', podIP: '192.0.2.$((++hosts))',
        conditions: [{type: ('Initialized', 'Ready', 'ContainersReady'), status: 'True', lastTransitionTime: '$now'}],
        containerStatuses: [{name: 'app', ready: true, imageID: ('a' * 92), containerID: ('b' * 77)}]}}"
done
await apis/discovery.k8s.io/v1/endpointslices '[.items[].endpoints[]?] | length == 15'
await apis/apps/v1/deployments '.items[0].status.readyReplicas == 15'

# Writers that contend for one object lose no update.
call POST $core/configmaps "{metadata: {name: 'shared'}}"
for n in {1..20}; do call PATCH $core/configmaps/shared "{data: {k$n: ''}}" & done
wait
[ "$(call GET $core/configmaps | jq '.items[0].data | length')" = 20 ]
call DELETE $core/configmaps/shared
