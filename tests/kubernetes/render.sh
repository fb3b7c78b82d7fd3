# Checks the chart's output without a cluster. Sourced by run.sh.
# shellcheck shell=bash

render_chart() {
    helm template dohle deploy/helm --kube-version 1.34.0 --set image=dohle:test "$@"
}

# Usage: check_rejected MESSAGE VALUES
check_rejected() {
    local output
    if ! output=$(render_chart --set "$2" 2>&1) && [[ $output = *"$1"* ]]; then return; fi
    printf 'error: the values %s were not rejected with "%s":\n%s\n' "$2" "$1" "$(head <<<"$output")" >&2
    exit 1
}

# Usage: check_rendered TEXT VALUES
check_rendered() {
    [[ $(render_chart --set "$2") != *"$1"* ]] || return 0
    echo "error: the output for the values $2 lacks \"$1\"" >&2
    exit 1
}

check_rendering() {
    local balancers=secretName=dohle,external.type=LoadBalancer monitor=secretName=dohle,podMonitor.enabled=true key
    say "Checking the chart's output"
    helm lint --quiet --strict deploy/helm --kube-version 1.34.0 --values tests/kubernetes/values.yaml
    deploy/generate-manifest.sh --check
    tests/publish.sh

    check_rejected "set image" image=,insecure=true
    check_rejected "set either secretName" replicas=3
    check_rejected "set either secretName" secretName=dohle,insecure=true
    check_rejected "replicas" insecure=true,replicas=2
    check_rejected "sice" insecure=true,storage.sice=1Gi
    check_rejected "remove node.id" 'insecure=true,settings.node\.id=1'
    check_rejected "expose an open cluster" insecure=true,external.type=NodePort,external.domain=example.com
    check_rejected "set either external.domain" "$balancers"
    check_rejected "one entry for each replica" "$balancers,external.hosts={a,b}"
    check_rejected "set podMonitor.secretName" "$monitor"
    check_rejected "only limits a LoadBalancer" \
        "$balancers,external.type=NodePort,external.domain=test,external.loadBalancerSourceRanges={10.0.0.0/8}"
    check_rejected "without credentials" insecure=true,tieredStorage.url=s3://key:secret@logs
    check_rejected "move dohle.remote.url" 'insecure=true,settings.dohle\.remote\.url=s3://logs'
    check_rejected "remove serviceAccountAnnotations" insecure=true,serviceAccountName=a,serviceAccountAnnotations.b=c
    for key in ssl.key.password ssl.keystore.key delegation.token.secret.key listener.name.a.plain.sasl.jaas.config; do
        check_rejected "move $key" "insecure=true,settings.${key//./\\.}=secret"
    done

    # A rollback runs the hooks of the revision to which it returns, even if that was a forced one.
    check_rendered "helm.sh/hook: pre-rollback" insecure=true,force=true
    check_rendered "helm.sh/hook: post-rollback" insecure=true,force=true

    # The test cluster has no load balancers and no Prometheus.
    check_rendered "EXTERNAL://c:9092" "$balancers,external.hosts={a,b,c}"
    check_rendered "host: dohle-2.test" "$balancers,external.domain=test,external.annotations.host=\$(POD).test"
    check_rendered 'password: {name: "metrics"' "$monitor,podMonitor.secretName=metrics"

    # These are the values for an object store. The test cluster has no roles with which to reach one.
    check_rendered 'value: "s3://logs/eu"' insecure=true,tieredStorage.url=s3://logs/eu
    check_rendered 'secretRef: {name: "s3"}' insecure=true,tieredStorage.url=s3://logs,tieredStorage.secretName=s3
    check_rendered "role: uploader" insecure=true,serviceAccountAnnotations.role=uploader
    check_rendered "serviceAccountName: dohle-nodes" insecure=true,serviceAccountAnnotations.role=uploader
}
