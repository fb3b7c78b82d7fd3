#!/usr/bin/env bash
# Generates the plain Kubernetes manifests from the Helm chart. Needs helm.
#
#   deploy/generate-manifest.sh            Rewrite kubernetes.yaml and kubernetes-network-policy.yaml.
#   deploy/generate-manifest.sh --check    Only check that they are current.
set -euo pipefail
cd "$(dirname "$0")/.."

# Prints the given templates. kubectl cannot run hooks, and the admission policy would tie the result to one namespace.
render() {
    local template selection=()
    for template in "$@"; do selection+=(--show-only "templates/$template.yaml"); done
    echo "# Generated from the chart in deploy/helm. To update, run: deploy/generate-manifest.sh"
    helm template dohle deploy/helm --kube-version 1.34.0 "${selection[@]}" \
        --set image=dohle,insecure=true,admissionPolicy.enabled=false | grep -v -e '^# Source: ' -e '^$'
}

render_cluster() {
    echo "# An open cluster of three nodes, on three machines. Set its image, and deploy it with \`kubectl apply -f\`."
    echo "# Clients inside Kubernetes connect to dohle:9092. See docs/kubernetes.md for what only the chart can do."
    render services node-files disruption-budget statefulset
}

# Usage: update FILE COMMAND...
update() {
    local file=$1 text
    text=$("${@:2}")
    if [ "$mode" != --check ]; then
        echo "$text" >"$file"
    elif ! diff -u "$file" - <<<"$text"; then
        echo "error: $file is out of date" >&2
        echo "hint: run deploy/generate-manifest.sh" >&2
        exit 1
    fi
}

mode=$*
[[ $mode =~ ^(--check)?$ ]] || { echo "usage: deploy/generate-manifest.sh [--check]" >&2 && exit 2; }
update deploy/kubernetes.yaml render_cluster
update deploy/kubernetes-network-policy.yaml render network-policy
