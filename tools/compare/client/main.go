// The client of `compare ordinary`. It uses two well-known libraries as their tutorials do, and sends each message by itself.
//
//	client WORKLOAD HOST:PORT DURATION
//
// It prints one line when it has prepared the workload, and the number of completed operations when the time is up or no work is left.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

var workloads = map[string]func(*bench){
	"confirm":         confirms(1),
	"confirm-50":      confirms(50),
	"large":           largeMessages,
	"prefetch-1":      drain(workers{count: 1, prefetch: 1}),
	"eight-workers":   drain(workers{count: 8, prefetch: 1}),
	"prefetch-10":     drain(workers{count: 1, prefetch: 10}),
	"jobs":            drain(workers{count: 4, prefetch: 1, job: 2 * time.Millisecond}),
	"channel":         channelForEachPublish,
	"declaration":     declarationForEachPublish,
	"connection":      connectionForEachPublish,
	"calls":           calls,
	"get":             getAndAck,
	"mqtt-qos0":       stream(flow{qos: 0, subscribers: 1, inFlight: 500}),
	"mqtt-fan-out":    stream(flow{qos: 0, subscribers: 100, inFlight: 20}),
	"mqtt-qos1":       stream(flow{qos: 1, subscribers: 1, inFlight: 100}),
	"mqtt-connection": mqttConnectionForEachPublish,
}

// A bench is one run of a workload.
type bench struct {
	// The name of the workload, and of its queue or topic.
	name     string
	address  string
	duration time.Duration

	completed atomic.Int64
	// Ends the measurement when this many operations are completed. 0 is no limit.
	completedMax int64
	stop         context.CancelFunc
}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 4 || workloads[os.Args[1]] == nil {
		log.Fatal("usage: client WORKLOAD HOST:PORT DURATION")
	}

	b := &bench{name: os.Args[1], address: os.Args[2], duration: must(time.ParseDuration(os.Args[3]))}
	workloads[b.name](b)
}

// measure runs the tasks at the same time. They must return soon after their context has ended.
func (b *bench) measure(tasks ...func(context.Context)) {
	fmt.Println("ready")
	ctx, stop := context.WithTimeout(context.Background(), b.duration)
	defer stop()
	b.stop = stop

	var running sync.WaitGroup
	for _, task := range tasks {
		running.Go(func() { task(ctx) })
	}

	<-ctx.Done()
	fmt.Println(b.completed.Load())
	running.Wait()
}

// complete counts one operation.
func (b *bench) complete() {
	if b.completed.Add(1) == b.completedMax {
		b.stop()
	}
}

// repeat returns a task that performs one operation after another, and counts them.
func (b *bench) repeat(operation func()) func(context.Context) {
	return func(ctx context.Context) {
		for ctx.Err() == nil {
			operation()
			b.complete()
		}
	}
}

// A window limits the messages in flight.
type window chan struct{}

// fill returns a task that calls send whenever the window has room.
func (w window) fill(send func()) func(context.Context) {
	return func(ctx context.Context) {
		for {
			select {
			case <-ctx.Done():
				return
			case w <- struct{}{}:
				send()
			}
		}
	}
}

// release makes room for one message.
func (w window) release() {
	<-w
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
