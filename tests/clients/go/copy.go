// franz-go copies a topic in transactions, which hold the offsets of its group too: what its users write to process every
// record exactly once. Runs until it is ended. Usage: copy BOOTSTRAP INPUT OUTPUT
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// How many records are in a transaction at most, and how long it takes to work on one.
const (
	together = 50
	work     = time.Millisecond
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

// Copies until there is an error after which the client has to begin anew.
func copyRecords(ctx context.Context, session *kgo.GroupTransactSession) error {
	// This ends what a predecessor has left open. Otherwise the group's offsets would be unstable until that times out.
	if _, _, err := session.Client().ProducerID(ctx); err != nil {
		return err
	}
	for {
		records := session.PollRecords(ctx, together)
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
			time.Sleep(work)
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
		fmt.Fprintln(os.Stderr, "begins anew after:", copyRecords(context.Background(), session))
		session.Close()
	}
}
