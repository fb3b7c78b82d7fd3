// Copies a topic with franz-go, in transactions that also commit the consumer group's offsets. This is the usual
// pattern for exactly-once processing. Runs until it is killed.
//
// Usage: copy BOOTSTRAP INPUT OUTPUT
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// The maximum number of records per transaction, and the simulated processing time per record.
const (
	maxRecords = 50
	workTime   = time.Millisecond
)

func start() (*kgo.GroupTransactSession, error) {
	return kgo.NewGroupTransactSession(
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...),
		kgo.TransactionalID("franz-go"),
		kgo.ConsumerGroup("franz-go"),
		kgo.ConsumeTopics(os.Args[2]),
		kgo.DefaultProduceTopic(os.Args[3]),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.RequireStableFetchOffsets(),
	)
}

// Copies records until an error requires a new client.
func copyRecords(ctx context.Context, session *kgo.GroupTransactSession) error {
	// Finish any transaction that a previous instance left open. Otherwise the group's offsets would be unstable until
	// that transaction times out.
	if _, _, err := session.Client().ProducerID(ctx); err != nil {
		return err
	}
	for {
		records := session.PollRecords(ctx, maxRecords)
		for _, failed := range records.Errors() {
			fmt.Fprintln(os.Stderr, failed.Topic, failed.Partition, failed.Err)
		}
		if records.NumRecords() == 0 {
			continue
		}
		if err := session.Begin(); err != nil {
			return err
		}
		produced := kgo.AbortingFirstErrPromise(session.Client())
		records.EachRecord(func(record *kgo.Record) {
			time.Sleep(workTime)
			session.Produce(ctx, &kgo.Record{Value: record.Value}, produced.Promise())
		})
		committed, err := session.End(ctx, produced.Err() == nil)
		if err != nil {
			return err
		}
		if !committed {
			fmt.Fprintln(os.Stderr, "aborted:", produced.Err())
		}
	}
}

func main() {
	for {
		session, err := start()
		if err != nil {
			panic(err)
		}
		fmt.Fprintln(os.Stderr, "restarting after error:", copyRecords(context.Background(), session))
		session.Close()
	}
}
