#!/bin/sh
# Replaces each pod of the StatefulSet once, so that it gets the current template and certificates.
#   sh restart.sh [NAME [NAMESPACE]]
# Unlike a rolling update, an eviction respects the PodDisruptionBudget: Kubernetes refuses to evict a ready pod
# while another one is not ready. It is safe to interrupt this script, and to run it again.
set -eu
name=${1:-seats}
namespace=${2:-default}

# Prints NAME/UID for each pod. A pod's successor has the same name, and another UID.
pods() {
    kubectl get pods --namespace "$namespace" --selector "app=$name" \
        --output 'jsonpath={range .items[*]}{.metadata.name}/{.metadata.uid}{"\n"}{end}'
}

evict() {
    kubectl create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" --filename - >/dev/null <<JSON
{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "$1"}, "deleteOptions": {"preconditions": {"uid": "$2"}}}
JSON
}

# Without the budget, Kubernetes would evict all pods at once.
kubectl get poddisruptionbudget "$name" --namespace "$namespace" >/dev/null
replicas=$(kubectl get statefulset "$name" --namespace "$namespace" --output 'jsonpath={.spec.replicas}')

old=$(pods)
while [ -n "$old" ]; do
    # Each round tries all old pods, because a broken one must go first.
    for pod in $old; do
        refusal=$(evict "${pod%/*}" "${pod#*/}" 2>&1) || echo "${pod%/*} waits: $refusal"
    done
    sleep 5
    present=$(pods)
    old=$(echo "$present" | grep -Fx "$old" || true)
done
kubectl wait statefulset "$name" --namespace "$namespace" --for "jsonpath={.status.readyReplicas}=$replicas" --timeout 24h
