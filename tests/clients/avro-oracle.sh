#!/usr/bin/env bash
# Runs java/AvroOracle.java with Java Avro. `avro-oracle.sh fetch` only downloads the jars. Needs `java` and `mvn`.
set -euo pipefail
source "$(dirname "$0")/cache.sh"

version=1.12.2
home=$cache/avro-$version

fetch() {
    echo "<project><modelVersion>4.0.0</modelVersion><groupId>dohle</groupId><artifactId>avro-oracle</artifactId>
        <version>1</version><packaging>pom</packaging><dependencies><dependency><groupId>org.apache.avro</groupId>
        <artifactId>avro</artifactId><version>$version</version></dependency></dependencies></project>" >pom.xml
    mvn -q -B dependency:copy-dependencies -DoutputDirectory="$home"
}

install_once "$home" fetch
[ "${1:-}" != fetch ] || exit 0
exec java -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp "$home/*" "$(dirname "$0")/java/AvroOracle.java"
