// Connects with franz-go as the user alice, produces a record and reads it back in a consumer group.
//
// Usage: secure BOOTSTRAP TOPIC PROTOCOL MECHANISM PASSWORD CA_FILE KEY_STORE_FILE
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func security(protocol, mechanism, password, caFile, keyStore string) (options []kgo.Opt) {
	ca, err := os.ReadFile(caFile)
	must(err)
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(ca)
	if protocol == "SSL" {
		certificate, err := tls.LoadX509KeyPair(keyStore, keyStore)
		must(err)
		config.Certificates = []tls.Certificate{certificate}
	} else {
		mechanisms := map[string]sasl.Mechanism{
			"PLAIN":         plain.Auth{User: "alice", Pass: password}.AsMechanism(),
			"SCRAM-SHA-256": scram.Auth{User: "alice", Pass: password}.AsSha256Mechanism(),
			"SCRAM-SHA-512": scram.Auth{User: "alice", Pass: password}.AsSha512Mechanism(),
		}
		options = append(options, kgo.SASL(mechanisms[mechanism]))
	}
	if strings.HasSuffix(protocol, "SSL") {
		options = append(options, kgo.DialTLSConfig(config))
	}
	return options
}

func main() {
	bootstrap, topic := os.Args[1], os.Args[2]
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	options := security(os.Args[3], os.Args[4], os.Args[5], os.Args[6], os.Args[7])
	options = append(options, kgo.SeedBrokers(bootstrap), kgo.ConsumerGroup(topic), kgo.ConsumeTopics(topic))
	client, err := kgo.NewClient(options...)
	must(err)
	defer client.Close()
	must(client.Ping(ctx))
	must(client.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte(topic)}).FirstErr())
	fetches := client.PollRecords(ctx, 1)
	must(fetches.Err())
	must(client.CommitUncommittedOffsets(ctx))
	fmt.Println(string(fetches.Records()[0].Value))
}
