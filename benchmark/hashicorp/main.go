// A node of hashicorp/raft with its Bolt store, which syncs each commit.
//
// The arguments are its id, its data directory, and the address of each node. It follows the orders of
// benches/cluster/systems/on_disk/orders.rs, and has the same state as Lovebird's node in memory.rs.
package main

import (
	"bufio"
	"encoding/binary"
	"encoding/gob"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb"
)

const (
	keys       = 4096
	keyBytes   = 4
	valueBytes = 100
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// machine keeps the last value of each key. Raft never calls two of its methods at once.
type machine struct {
	values  [keys][]byte
	applied atomic.Uint64
}

func (m *machine) Apply(entry *raft.Log) any {
	m.values[binary.LittleEndian.Uint32(entry.Data)] = entry.Data[keyBytes:]
	m.applied.Add(1)
	return nil
}

func (m *machine) Snapshot() (raft.FSMSnapshot, error) {
	return &snapshot{m.values, m.applied.Load()}, nil
}

func (m *machine) Restore(from io.ReadCloser) error {
	var s snapshot
	check(gob.NewDecoder(from).Decode(&s))
	m.values = s.Values
	m.applied.Store(s.Applied)
	return from.Close()
}

type snapshot struct {
	Values  [keys][]byte
	Applied uint64
}

func (s *snapshot) Persist(sink raft.SnapshotSink) error {
	check(gob.NewEncoder(sink).Encode(s))
	return sink.Close()
}

func (s *snapshot) Release() {}

func start(id, dir string, addresses []string, state *machine) *raft.Raft {
	check(os.MkdirAll(dir, 0o700))
	config := raft.DefaultConfig()
	config.LocalID = raft.ServerID(id)
	config.LogLevel = "WARN"
	// With the default of 64, many callers could not share one sync.
	config.MaxAppendEntries = 1024
	config.BatchApplyCh = true
	// A change of the leader would fail the run, so a busy machine must not cause one.
	timeout := 3 * time.Second
	config.HeartbeatTimeout, config.ElectionTimeout, config.LeaderLeaseTimeout = timeout, timeout, timeout

	store := must(raftboltdb.NewBoltStore(filepath.Join(dir, "raft.db")))
	cache := must(raft.NewLogCache(2048, store))
	snapshots := must(raft.NewFileSnapshotStore(dir, 1, os.Stderr))
	transport := must(raft.NewTCPTransport(addresses[must(strconv.Atoi(id))-1], nil, 3, 10*time.Second, os.Stderr))
	var voters []raft.Server
	for place, address := range addresses {
		voters = append(voters, raft.Server{ID: raft.ServerID(strconv.Itoa(place + 1)), Address: raft.ServerAddress(address)})
	}
	check(raft.BootstrapCluster(config, cache, store, snapshots, transport, raft.Configuration{Servers: voters}))
	return must(raft.NewRaft(config, state, cache, store, snapshots, transport))
}

// command returns a key, followed by the same bytes as `value` in orders.rs.
func command(id uint64) []byte {
	bytes := binary.LittleEndian.AppendUint32(make([]byte, 0, keyBytes+valueBytes+8), uint32(id%keys))
	for noise := ^id; len(bytes) < keyBytes+valueBytes; {
		noise = (noise ^ (noise >> 29)) * 0x9e3779b97f4a7c15
		bytes = binary.LittleEndian.AppendUint64(bytes, noise)
	}
	return bytes[:keyBytes+valueBytes]
}

// insert runs a closed loop, and writes the answer to the order of that name.
func insert(node *raft.Raft, firstID, callers uint64, from, until time.Time, answer io.Writer) {
	var nextID atomic.Uint64
	var running sync.WaitGroup
	nextID.Store(firstID)
	latencies := make([][]time.Duration, callers)
	for caller := range latencies {
		running.Add(1)
		go func(own *[]time.Duration) {
			defer running.Done()
			for {
				begun := time.Now()
				check(node.Apply(command(nextID.Add(1)-1), 0).Error())
				now := time.Now()
				if !now.Before(until) {
					return
				}
				if !now.Before(from) {
					*own = append(*own, now.Sub(begun))
				}
			}
		}(&latencies[caller])
	}
	running.Wait()
	fmt.Fprint(answer, nextID.Load())
	for _, own := range latencies {
		for _, took := range own {
			fmt.Fprint(answer, " ", took.Nanoseconds())
		}
	}
}

func main() {
	if len(os.Args) < 4 {
		log.Fatal("usage: ID DATA ADDRESS…")
	}
	state, answer := &machine{}, bufio.NewWriter(os.Stdout)
	node := start(os.Args[1], os.Args[2], os.Args[3:], state)
	for orders := bufio.NewScanner(os.Stdin); orders.Scan(); {
		words := strings.Split(orders.Text(), " ")
		number := func(at int) uint64 { return must(strconv.ParseUint(words[at], 10, 64)) }
		switch words[0] {
		case "leads":
			if node.State() == raft.Leader {
				fmt.Fprint(answer, 1)
			} else {
				fmt.Fprint(answer, 0)
			}
		case "create":
			check(node.Barrier(0).Error())
		case "await":
			for state.applied.Load() <= number(1) {
				time.Sleep(time.Millisecond)
			}
		case "count":
			fmt.Fprint(answer, state.applied.Load())
		case "insert":
			from := time.Now().Add(time.Duration(number(3)) * time.Millisecond)
			insert(node, number(1), number(2), from, from.Add(time.Duration(number(4))*time.Millisecond), answer)
		default:
			log.Fatal("unknown order: ", orders.Text())
		}
		fmt.Fprintln(answer)
		check(answer.Flush())
	}
}
