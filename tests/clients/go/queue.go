// Runs members of a share group with franz-go, which accept every record. Prints `received PARTITION FIRST LAST` for
// each run of offsets, and `confirmed PARTITION FIRST LAST` once the broker has confirmed its acceptance. Exits when
// standard input is closed.
//
// Usage: queue BOOTSTRAP TOPIC GROUP MEMBERS
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"
)

func report(event string, fetches kgo.Fetches) {
	var lines strings.Builder
	fetches.EachPartition(func(partition kgo.FetchTopicPartition) {
		first := 0
		for at, record := range partition.Records {
			if at+1 == len(partition.Records) || partition.Records[at+1].Offset != record.Offset+1 {
				fmt.Fprintln(&lines, event, record.Partition, partition.Records[first].Offset, record.Offset)
				first = at + 1
			}
		}
	})
	fmt.Print(lines.String())
}

func work(running context.Context) {
	var hasFailed atomic.Bool
	onResults := func(_ *kgo.Client, results kgo.ShareAckResults) {
		for _, result := range results {
			hasFailed.CompareAndSwap(false, result.Err != nil)
		}
	}
	member, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(os.Args[1], ",")...), kgo.ConsumeTopics(os.Args[2]),
		kgo.ShareGroup(os.Args[3]), kgo.ShareAckCallback(onResults))
	if err != nil {
		panic(err)
	}
	defer member.Close()
	for running.Err() == nil {
		fetches := member.PollFetches(running)
		report("received", fetches)
		hasFailed.Store(false)
		member.MarkAcks(kgo.AckAccept)
		if member.FlushAcks(running) == nil && !hasFailed.Load() {
			report("confirmed", fetches)
		}
	}
}

func main() {
	count, err := strconv.Atoi(os.Args[4])
	if err != nil {
		panic(err)
	}
	running, stop := context.WithCancel(context.Background())
	var members sync.WaitGroup
	for range count {
		members.Add(1)
		go func() {
			defer members.Done()
			work(running)
		}()
	}
	_, _ = io.Copy(io.Discard, os.Stdin)
	stop()
	members.Wait()
}
