# The scenarios that run.sh lists, and their helpers. Sourced by it.
#
# Each scenario starts and ends with a healthy cluster of three nodes, so they can run alone and in any order. A
# producer runs throughout, and afterwards every record that has ever been acknowledged is read back.
# shellcheck shell=bash disable=SC2154 # run.sh and cluster.sh set the variables that this file does not

nodes=app.kubernetes.io/component=node

# Prints what most often explains a failure, saves the rest, and ends the test.
fail() {
    trap - ERR
    set +e
    {
        if kubectl get pods,jobs,persistentvolumeclaims --request-timeout 10s; then
            kubectl get events --sort-by lastTimestamp | tee "$workdir/logs/events.log" | grep Warning | tail -n 10
            kubectl get statefulsets,pods,services -o yaml >"$workdir/logs/objects.yaml"
            kubectl logs --prefix --tail 15 --selector app.kubernetes.io/component=hook
            kubectl logs --prefix --tail 8 --selector $nodes
            timeout 20 "$workdir/dohle" status
        else
            tail -n 5 "$workdir"/logs/*.log
        fi
    } 2>&1 | cut -c1-300 >&2
    echo "error: $scenario: $1" >&2
    echo "hint: to run only this scenario: .ci/nightly kubernetes $scenario" >&2
    exit 1
}

dohle() {
    "$workdir/dohle" "$@"
}

# Usage: expect DESCRIPTION EXPECTED ACTUAL
expect() {
    [ "$2" = "$3" ] || fail "$1: expected \"$2\", but found \"$3\""
}

# Usage: expect_error MESSAGE COMMAND...
expect_error() {
    local output
    if output=$("${@:2}" 2>&1); then fail "this command should have failed: ${*:2}"; fi
    [[ $output = *"$1"* ]] || fail "\`${*:2}\` failed without the message \"$1\": $output"
}

helm_install() {
    helm install dohle deploy/helm --values tests/kubernetes/values.yaml --timeout 4m >>"$workdir/logs/helm.log"
}

helm_upgrade() {
    say "  helm upgrade $*"
    helm upgrade dohle deploy/helm --reuse-values --timeout 4m "$@" >>"$workdir/logs/helm.log"
}

# Succeeds if the given number of pods exist, and all are current and ready.
is_rolled_out() {
    kubectl get statefulset dohle -o json | jq -ec --argjson count "$1" '
        .metadata.generation as $generation | .status | ., (.observedGeneration == $generation and
            .currentRevision == .updateRevision and all(.replicas, .updatedReplicas, .availableReplicas; . == $count))'
}

wait_until_healthy() {
    wait_until "$1 pods are current and ready" is_rolled_out "$1"
    wait_until "the cluster is healthy" dohle cluster status --wait --timeout 5 --brokers "$1"
}

# Prints the unique ids of the given pods, and the time of their deletion if they are stopping.
identify_pods() {
    kubectl get pods "$@" -o json | jq -r '(.items // [.])[].metadata | .uid + (.deletionTimestamp // "")' | xargs
}

is_replaced() {
    [ "$(identify_pods "$1")" != "$2" ]
}

is_down() {
    kubectl wait --for condition=Ready=false "pod/$1" --timeout 5s
}

print_data_dir() {
    echo "$workdir/volumes/$(kubectl get persistentvolumeclaim "data-$1" -o jsonpath='{.spec.volumeName}')/dohle-data"
}

# Kills a pod's node, and keeps it from starting again.
break_pod() {
    local identity container
    say "  Breaking $1"
    identity=$(print_data_dir "$1")/node.toml
    cp "$identity" "$workdir/$1.toml"
    echo "damaged [" >"$identity"
    container=$(kubectl get pod "$1" -o jsonpath='{.status.containerStatuses[0].containerID}')
    ctr --namespace k8s.io tasks kill --signal KILL "${container##*/}"
    wait_until "$1 is down" is_down "$1"
}

repair_node() {
    say "  Repairing $1"
    cat "$workdir/$1.toml" >"$(print_data_dir "$1")/node.toml"
}

repair_pod() {
    repair_node "$1"
    # The kubelet would otherwise wait for minutes before it starts the container again.
    kubectl delete pod "$1" >/dev/null
}

# Starts to record every change of the nodes' pods.
watch_pods() {
    local columns=':metadata.name,:metadata.deletionTimestamp,:status.conditions[?(@.type=="Ready")].status'
    rm -f "$workdir/logs/pod-changes.log" # the wait below must not find the lines of an earlier scenario
    start pod-changes kubectl get pods --selector $nodes --watch --no-headers -o "custom-columns=$columns"
    watcher=$!
    wait_until "the pods are being watched" grep dohle-2 "$workdir/logs/pod-changes.log"
}

# Checks that all three pods were stopped since `watch_pods`, and none before the previous one was ready again. The
# first three lines are the pods' states when the watch began.
check_one_at_a_time() {
    local result
    kill "$watcher"
    result=$(awk '
        NR <= 3 && $3 != "True" { away = $1 }
        $2 != "<none>" && away != "" && away != $1 { problem = $1 " stopped while " away " was away" }
        $2 != "<none>" { away = $1; stopped[$1] = 1 }
        $2 == "<none>" && $3 == "True" && away == $1 { away = "" }
        END { for (pod in stopped) count++; print problem ? problem : count " stopped in turn" }
    ' "$workdir/logs/pod-changes.log")
    expect "the rollout" "3 stopped in turn" "$result"
}

count_acknowledged() {
    wc -l <"$workdir/acknowledged"
}

has_acknowledged() {
    tail -n 3 "$workdir/logs/load.log"
    [ "$(count_acknowledged)" -ge "$1" ]
}

wait_for_writes() {
    wait_until "more records are acknowledged" has_acknowledged $(($(count_acknowledged) + 12))
}

# Usage: start_load BOOTSTRAP [PREFIX...]
start_load() {
    start load "${@:2}" tests/clients/python-client.sh confluent_kafka_checked_load.py "$1" "$workdir"
    load=$!
    wait_for_writes
}

check_load() {
    kill "$load" || true # if the client has already failed, its log has the reason
    wait "$load" || fail "the client failed: $(tail "$workdir/logs/load.log")"
    say "  $(grep '^Read back' "$workdir/logs/load.log")"
}

run_scenario() {
    case $scenario in
        install) return ;;
        shell)
            export workdir machine nodes scenario
            bash --rcfile <(declare -f) -i || true
            return
            ;;
    esac
    say "Scenario $scenario"
    if [ "$scenario" = external ]; then
        # From outside, only the machine's address can be reached, so every advertised address must lead there.
        start_load dohle-0.outside.test:30092 ip netns exec outside
    else
        start_load dohle:9092
    fi
    "scenario_$scenario"
    wait_until_healthy 3
    wait_for_writes
    check_load
    ! grep -r ' panicked at ' "$workdir/logs/pods" || fail "a node panicked"
}

install_chart() {
    say "Installing the chart"
    export DOHLE_ADMIN=dohle-0:9094,dohle-1:9094,dohle-2:9094 DOHLE_COMMAND_CONFIG=$workdir/client.properties
    # The scenarios use none of these objects, so the API server only validates them.
    kubectl apply --dry-run=server -f deploy/kubernetes.yaml >/dev/null
    kubectl apply --dry-run=server -k deploy >/dev/null
    render_chart --set secretName=dohle,external.type=LoadBalancer,external.domain=example.com |
        kubectl apply --dry-run=server -f - >/dev/null

    dohle secret create "$workdir/cluster.secret" >/dev/null
    dohle secret client-properties "$workdir/cluster.secret" >"$workdir/client.properties"
    dohle secret ca "$workdir/cluster.secret" >"$workdir/ca.pem"
    kubectl create secret generic dohle --from-file "$workdir/cluster.secret" --from-file "$workdir/client.properties" \
        >/dev/null
    kubectl label namespace default pod-security.kubernetes.io/enforce=restricted >/dev/null
    helm_install
    wait_until_healthy 3

    expect "the nodes' racks" "zone-a zone-a zone-a" "$(list_nodes rack)"
    expect "an anonymous request for the metrics" 401 "$(print_http_status https://dohle:9094/metrics)"
    expect "an anonymous request to the registry" 401 "$(print_http_status https://dohle.default.svc:8081/subjects)"
    # Commands in a pod, such as the preStop hook, must find their node's credentials.
    kubectl exec dohle-2 -- dohle topic create load --partitions 6 >/dev/null
    touch "$workdir/acknowledged"
    start_load dohle:9092
    check_load
}

# Prints one field of all registered nodes.
list_nodes() {
    dohle cluster status -o json | jq -r ".nodes[].$1" | xargs
}

print_http_status() {
    curl --silent --max-time 30 --cacert "$workdir/ca.pem" -o /dev/null -w '%{http_code}' "$@"
}

scenario_apply() {
    local pods schema=https://dohle:8081/subjects/orders-value/versions/1
    pods=$(identify_pods --selector $nodes)
    kubectl create secret generic passwords --from-literal shop=a-long-test-password >/dev/null
    helm_upgrade --values tests/kubernetes/apply-values.yaml
    wait_until "the topic exists" dohle topic describe orders
    wait_until "the new user can read the schema" \
        curl --silent --show-error --fail --cacert "$workdir/ca.pem" --user shop:a-long-test-password $schema

    # Every later upgrade applies the file again, so that must succeed too.
    helm_upgrade
    kubectl get job dohle-apply >/dev/null || fail "the Job was deleted, and with it the plan's warnings"
    helm_upgrade --set apply.file=
    expect "the pods" "$pods" "$(identify_pods --selector $nodes)"
}

scenario_external() {
    local ports='[.items[].spec.ports[] | select(.nodePort) | .targetPort] | unique | join(" ")'
    expect "the exposed ports" 9095 "$(kubectl get services -o json | jq -r "$ports")"
}

# The command shows only the local configuration if the node takes more than two seconds to respond.
has_setting() {
    kubectl exec dohle-0 -- dohle config explain "$1" | grep "value  *$2"
}

scenario_upgrade() {
    watch_pods
    helm_upgrade --set 'settings.log\.segment\.bytes=268435456'
    wait_until_healthy 3
    check_one_at_a_time
    wait_until "the node uses the new setting" has_setting log.segment.bytes 268435456
}

scenario_refused() {
    local generation path='jsonpath={.metadata.generation}'
    break_pod dohle-0
    generation=$(kubectl get statefulset dohle -o "$path")
    expect_error "cluster is not healthy" \
        helm_upgrade --set podAnnotations.test=refused,rollout.healthTimeoutSeconds=3
    expect "the StatefulSet's generation" "$generation" "$(kubectl get statefulset dohle -o "$path")"
    repair_pod dohle-0
}

has_held_rollout() {
    kubectl get events --field-selector reason=FailedDelete | grep "the rollout waits until $1 is ready"
}

scenario_restart() {
    local pods
    pods=$(identify_pods dohle-1 dohle-2)
    break_pod dohle-0
    kubectl delete events --field-selector reason=FailedDelete >/dev/null
    kubectl rollout restart statefulset/dohle >/dev/null
    wait_until "the admission policy has held the rollout" has_held_rollout dohle-0
    wait_for_writes
    expect "the working pods" "$pods" "$(identify_pods dohle-1 dohle-2)"

    # The pod is not deleted, because the policy cannot see it until it is created again. It has crashed only seconds
    # ago, so the kubelet soon restarts its container.
    watch_pods
    repair_node dohle-0
    wait_until_healthy 3
    check_one_at_a_time
}

scenario_repair() {
    local pod
    # A wrong setting breaks the first pod that gets it. The policy must let the next upgrade replace that pod.
    helm_upgrade --no-hooks --set 'settings.num\.partitions=wrong'
    wait_until "dohle-2 has crashed" kubectl wait pod/dohle-2 --timeout 5s \
        --for 'jsonpath={.status.containerStatuses[0].lastState.terminated.reason}=Error'
    helm_upgrade --no-hooks --set-json 'settings={"num.partitions": 1}'
    wait_until_healthy 3

    # The rollout reaches dohle-0 last, so only force lets it start while that pod is down.
    break_pod dohle-0
    pod=$(identify_pods dohle-2)
    helm_upgrade --set force=true,podAnnotations.test=forced
    wait_until "the forced rollout has started" is_replaced dohle-2 "$pod"
    repair_pod dohle-0
    wait_until_healthy 3
    helm_upgrade --set force=false
}

# Succeeds if exactly the given nodes have replicas of the load's topic.
has_replicas_on() {
    local found
    found=$(dohle topic describe load -o json | jq -r '[.partitions[].replicas[]] | unique | join(" ")')
    echo "the replicas are on the nodes $found"
    [ "$found" = "$1" ]
}

grow_to_five() {
    helm_upgrade --set replicas=5
    wait_until_healthy 5
    wait_until "the new nodes have replicas" has_replicas_on "1 2 3 4 5"
}

shrink_to_three() {
    helm_upgrade --set replicas=3
    # Nothing moves a replica off a node that has stopped, so this wait only covers a node whose metadata lags.
    wait_until "the removed nodes have no replicas" has_replicas_on "1 2 3"
    wait_until_healthy 3
    expect "the registered nodes" "1 2 3" "$(list_nodes node_id)"
    expect "the voters" "1 2 3" "$(dohle quorum status -o json | jq -r '[.voters[].node_id] | sort | join(" ")')"
}

add_voter() {
    dohle quorum add "$1" </dev/null || true # an earlier attempt may have succeeded
    dohle quorum status -o json | jq -e --argjson id "$1" 'any(.voters[]; .node_id == $id)'
}

scenario_scale() {
    local pods volume
    pods=$(identify_pods dohle-{0,1,2})
    grow_to_five
    expect_error "helm upgrade" kubectl scale statefulset/dohle --replicas 3
    expect_error "helm upgrade" kubectl patch statefulset/dohle --patch '{"spec": {"replicas": 3}}'
    # The admission policy alone would refuse this too late, when the last pods have lost their configuration files.
    expect_error "without force" helm_upgrade --set force=true,replicas=3
    expect "the configuration files" 5 "$(kubectl get configmap dohle-nodes -o json | jq '.data | length')"
    # Scaling in must also take a vote away from a node.
    wait_until "node 5 is a voter" add_voter 5
    volume=$(print_data_dir dohle-4)
    shrink_to_three

    grow_to_five
    expect "the volume of dohle-4" "$volume" "$(print_data_dir dohle-4)"
    shrink_to_three
    expect "the first three pods" "$pods" "$(identify_pods dohle-{0,1,2})"
}

scenario_volume() {
    local lost
    # The first seed is the hardest case, because it is the one that bootstraps a new cluster.
    lost=$(print_data_dir dohle-0)
    kubectl delete persistentvolumeclaim data-dohle-0 --wait=false >/dev/null
    kubectl delete pod dohle-0 >/dev/null
    wait_until_healthy 3
    [ "$(print_data_dir dohle-0)" != "$lost" ] || fail "dohle-0 still has its volume"
    expect "the registered nodes" "1 2 3" "$(list_nodes node_id)"
    wait_until "dohle-0 has the first record again" \
        grep -r "$(head -n 1 "$workdir/acknowledged" | cut -d' ' -f3)" "$(print_data_dir dohle-0)/log"
}

has_no_pods() {
    ! kubectl get pods --selector $nodes -o name | grep .
}

scenario_reinstall() {
    # A pod that is down makes the others wait in their preStop hooks, which must not keep them for ever.
    break_pod dohle-0
    say "  helm uninstall"
    helm uninstall dohle --timeout 4m >>"$workdir/logs/helm.log"
    wait_until "all pods are gone" has_no_pods
    expect "the remaining policies" "" "$(kubectl get validatingadmissionpolicies -o name)"
    cat "$workdir/dohle-0.toml" >"$(print_data_dir dohle-0)/node.toml"

    say "  helm install"
    helm_install
    wait_until_healthy 3
    # The API server must give the new policy current parameters. A dry run shows that without another rollout.
    wait_until "a pod of the healthy cluster may be deleted" delete_as_controller dohle-2
    break_pod dohle-0
    expect_error "the rollout waits until dohle-0 is ready" delete_as_controller dohle-2
    repair_pod dohle-0
}

delete_as_controller() {
    kubectl delete pod "$1" --dry-run=server --as system:serviceaccount:kube-system:statefulset-controller
}

# Starts MinIO on the machine's address, which the pods can reach, and creates the Secret that leads them there.
start_store() {
    local address=$machine:9000 key=dohle secret=the-secret-key
    # MinIO takes each directory for a bucket.
    mkdir -p "$workdir/minio/objects/example-logs"
    start minio env AWS_ACCESS_KEY_ID=$key AWS_SECRET_ACCESS_KEY=$secret \
        tests/clients/minio-server.sh "$address" "$workdir/minio"
    wait_until "MinIO is ready" curl --silent --show-error --fail --max-time 10 "http://$address/minio/health/cluster"

    printf '%s\n' "AWS_ENDPOINT_URL=http://$address" AWS_REGION=us-east-1 AWS_ACCESS_KEY_ID=$key \
        AWS_SECRET_ACCESS_KEY=$secret >"$workdir/s3.env"
    kubectl create secret generic dohle-s3 --from-env-file="$workdir/s3.env" >/dev/null
}

all_see_marker() {
    dohle remote status -o json | jq -ec '.brokers | ., map(.sees_marker) == [true, true, true]'
}

# Succeeds if, in every partition of `clicks`, only the store has the records before the given offset.
has_local_start() {
    dohle remote status # after a timeout, this shows what blocks the uploads
    dohle topic describe clicks -o json |
        jq -ec --argjson offset "$1" '[.partitions[].local_start_offset] | ., min >= $offset'
}

# Usage: print_clicks PARTITION FIRST LAST
print_clicks() {
    seq --format "click-$1-%.0f" "$2" "$3"
}

# Usage: write_clicks FIRST LAST
#
# Appends these records to each partition, and waits until they have left the disks. The first record is number 1.
write_clicks() {
    local partition
    # Leaders move for a few seconds after a rollout, and repeating a write that has failed could duplicate records.
    wait_until "the preferred replicas lead" dohle cluster status --wait --leaders --timeout 5
    for partition in 0 1 2; do
        print_clicks $partition "$1" "$2" | dohle topic produce clicks --partition $partition >/dev/null
    done
    wait_until "the local start has moved to $2" has_local_start "$2"
}

# Checks that each partition has exactly its records up to the given number, in order.
check_clicks() {
    local partition found=$workdir/logs/clicks.log
    for partition in 0 1 2; do
        dohle topic consume clicks --partition $partition --offset start >"$found"
        print_clicks $partition 1 "$1" | cmp - "$found" || fail "clicks-$partition has other records than were written"
    done
    say "  Read all $((3 * $1)) records of the tiered topic"
}

scenario_tiering() {
    local report
    start_store
    helm_upgrade --values tests/kubernetes/tiering-values.yaml
    wait_until_healthy 3
    wait_until "all nodes see the marker in the store" all_see_marker

    dohle topic create clicks --partitions 3 --config remote.storage.enable=true \
        --config dohle.remote.roll.ms=1s --config local.retention.ms=1s >/dev/null
    wait_until "the topic exists" dohle topic describe clicks
    write_clicks 1 1000
    check_clicks 1000

    say "  kubectl rollout restart"
    watch_pods
    kubectl rollout restart statefulset/dohle >/dev/null
    wait_until_healthy 3
    check_one_at_a_time

    # Only the next claim decides whether the cluster has inherited its objects. New records leave the disks only after
    # such a claim, so the checks below cannot come too early.
    write_clicks 1001 2000
    check_clicks 2000
    report=$(dohle remote check --data -o json) || fail "the check of the store failed: $report"
    expect "the checked partitions" 3 "$(jq .partitions <<<"$report")"

    # The finding also needs unused records, so its absence alone would not show that nothing is inherited.
    expect "the state of the store" '{"ownership":"sole","keeps_inherited":false}' \
        "$(dohle remote status -o json | jq -c '{ownership, keeps_inherited}')"
    expect "the findings about inherited objects" "[]" \
        "$(dohle status -o json | jq -c '.findings | map(select(.id == "remote_objects_kept"))')"

    # The nodes keep their store, and MinIO keeps running. Without a tiered topic, no later scenario needs either.
    dohle topic delete clicks --purge --yes >/dev/null
}
