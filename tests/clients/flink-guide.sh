#!/usr/bin/env bash
# Runs the code blocks of docs/stream-processing.md, which kill one of three nodes: `flink-guide.sh PATH/TO/dohle`.
#
# The commands must print the output that the guide shows, and the output topic must contain each count exactly once.
# Needs `java` (25 or newer), `mvn` and `kcat`.
set -euo pipefail
[ $# -eq 1 ] || { echo "usage: flink-guide.sh PATH/TO/dohle" >&2 && exit 2; }
docs=$(cd "$(dirname "$0")/../../docs" && pwd)
guide=$docs/stream-processing.md
dohle=$(realpath "$1")

# The guide's ports move from 9xxx to 13xxx on a loopback address that is derived from the process id.
address_prefix=127.$(($$ / 65536 + 1)).$(($$ / 256 % 256)).$(($$ % 256)):13

# Prints the code blocks in the given language from the Markdown text on standard input.
code_blocks() {
    sed -n "/^\`\`\`$1\$/,/^\`\`\`\$/{/^\`\`\`/!p}" | sed "s/localhost:9/$address_prefix/g"
}

# Prints either the `commands` or the `output` of the console blocks. A command starts with a dollar sign, and continues
# on the next line if it ends with a backslash.
console_lines() {
    code_blocks console | awk -v wanted="$1" '
        { is_command = continues || sub(/^\$ /, ""); continues = is_command && /\\$/ }
        (is_command ? "commands" : "output") == wanted'
}

directory=$(mktemp -d)
trap '[ $? -eq 0 ] || tail -n 40 ./*.log; rm -rf "$directory"' EXIT
cd "$directory"
mkdir bin
ln -s "$dohle" bin/dohle
code_blocks xml <"$guide" >pom.xml
code_blocks sql <"$guide" >count.sql
cat >session.sh <<SESSION
set -eo pipefail
trap 'kill -9 \$(jobs -p) 2>/dev/null || true; wait' EXIT
{
$(sed -n '/^## Run three nodes/,/^## /p' "$docs/getting-started.md" | console_lines commands)
} >cluster.log
$(console_lines commands <"$guide")
wait \$flink || true
kcat -b \$brokers -C -t counts -e -q 2>>kcat.log | sort >counts
SESSION
PATH=$directory/bin:$PATH timeout --verbose 900 bash session.sh | tee output

without_topic_ids() { sed 's/, id [^)]*//'; }
diff -u <(console_lines output <"$guide" | without_topic_ids) <(without_topic_ids <output)
for minute in {00..29}; do
    printf '{"window_start":"2025-01-01 12:%s:00","page":"%s","clicks":%s}\n' "$minute" cart 20 "$minute" home 40
done | diff -u - counts
if grep ' panicked at ' node-*.log; then exit 1; fi
echo "The guide's output is correct, and each of the 60 counts was written exactly once."
