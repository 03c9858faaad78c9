// Checks sarama with each version of Kafka in the arguments. It sends the requests of that version,
// whatever the broker announces.
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/IBM/sarama"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// A member of a group that reads one record.
type reader struct{ record *sarama.ConsumerMessage }

func (*reader) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*reader) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (r *reader) ConsumeClaim(s sarama.ConsumerGroupSession, c sarama.ConsumerGroupClaim) error {
	r.record = <-c.Messages()
	s.MarkMessage(r.record, "")
	return nil
}

func check(version string) {
	brokers := strings.Split(os.Getenv("KAFKA_BROKERS"), ",")
	name := fmt.Sprint("sarama-", time.Now().UnixNano())
	config := sarama.NewConfig()
	config.Version = must(sarama.ParseKafkaVersion(version))
	config.Producer.Return.Successes = true
	config.Consumer.Offsets.Initial = sarama.OffsetOldest

	producer := must(sarama.NewSyncProducer(brokers, config))
	defer producer.Close()
	values, written := []string{"one", "two"}, time.Now().Add(-time.Hour).Truncate(time.Second)
	for _, value := range values {
		record := sarama.ProducerMessage{Topic: name, Timestamp: written}
		record.Value = sarama.StringEncoder(value)
		_, offset, err := producer.SendMessage(&record)
		must(offset, err)
	}
	for _, value := range values {
		group, member := must(sarama.NewConsumerGroup(brokers, name, config)), reader{}
		must(0, group.Consume(context.Background(), []string{name}, &member))
		must(0, group.Close())
		if got := member.record; string(got.Value) != value || !got.Timestamp.Equal(written) {
			panic(fmt.Sprintf("got %s of %v, not %s", got.Value, got.Timestamp, value))
		}
	}
}

func main() {
	time.AfterFunc(2*time.Minute, func() { panic("no result in time") })
	for _, version := range os.Args[1:] {
		began := time.Now()
		check(version)
		title := "records keep their times, and a group continues at its offset"
		fmt.Printf("ok\tAs Kafka %s: %s\t%.1f\n", version, title, time.Since(began).Seconds())
	}
}
