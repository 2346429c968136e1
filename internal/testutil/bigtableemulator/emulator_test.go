package bigtableemulator

import (
	"bytes"
	"context"
	"fmt"
	"sync/atomic"
	"testing"

	"cloud.google.com/go/bigtable"
	"google.golang.org/api/option"
)

func start(t *testing.T) *Server {
	s, err := Start("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return s
}

func connect(t *testing.T, s *Server) (*bigtable.Table, *bigtable.AdminClient) {
	options := make([]option.ClientOption, 2)
	for i := range options {
		conn, err := s.dial()
		if err != nil {
			t.Fatal(err)
		}
		options[i] = option.WithGRPCConn(conn)
	}
	cfg := bigtable.ClientConfig{MetricsProvider: bigtable.NoopMetricsProvider{}}
	client, err := bigtable.NewClientWithConfig(t.Context(), "p", "i", cfg, options[0])
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	admin, err := bigtable.NewAdminClient(t.Context(), "p", "i", options[1])
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { admin.Close() })
	return client.Open("t"), admin
}

func createTable(t *testing.T, admin *bigtable.AdminClient) {
	families := map[string]bigtable.GCPolicy{"f": bigtable.MaxVersionsPolicy(1)}
	err := admin.CreateTableFromConf(t.Context(), &bigtable.TableConf{TableID: "t", Families: families})
	if err != nil {
		t.Fatal(err)
	}
}

// TestConcurrentReads checks that a read misses no column while other columns are added and deleted.
// It fails with plain bttest.
func TestConcurrentReads(t *testing.T) {
	s := start(t)
	rows, admin := connect(t, s)
	createTable(t, admin)
	permanent := bigtable.NewMutation()
	for i := range 20 {
		permanent.Set("f", fmt.Sprintf("m%02d", i), 0, []byte("x"))
	}
	if err := rows.Apply(t.Context(), "row", permanent); err != nil {
		t.Fatal(err)
	}
	var ended atomic.Bool
	done := make(chan error, 1)
	go func() {
		defer ended.Store(true)
		for i := range 2000 {
			m := bigtable.NewMutation()
			if name := fmt.Sprintf("a%d", i/2%7); i%2 == 0 {
				m.Set("f", name, 0, []byte("x"))
			} else {
				m.DeleteCellsInColumn("f", name)
			}
			if err := rows.Apply(context.Background(), "row", m); err != nil {
				done <- err
				return
			}
		}
		done <- nil
	}()
	for !ended.Load() {
		row, err := rows.ReadRow(t.Context(), "row")
		if err != nil {
			t.Fatal(err)
		}
		seen := make(map[string]bool)
		for _, item := range row["f"] {
			seen[item.Column] = true
		}
		for i := range 20 {
			if name := fmt.Sprintf("f:m%02d", i); !seen[name] {
				t.Fatalf("column %s was missed", name)
			}
		}
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

func TestSnapshot(t *testing.T) {
	s := start(t)
	rows, admin := connect(t, s)
	createTable(t, admin)
	const n = 3*cellsPerWrite/2 + 1
	keys := make([]string, n)
	mutations := make([]*bigtable.Mutation, n)
	for i := range n {
		keys[i], mutations[i] = fmt.Sprintf("%05d\xff", i), bigtable.NewMutation()
		mutations[i].Set("f", "", bigtable.Timestamp(i*1000), []byte(fmt.Sprint(i)))
	}
	if errs, err := rows.ApplyBulk(t.Context(), keys, mutations); err != nil || errs != nil {
		t.Fatal(errs, err)
	}
	var snapshot bytes.Buffer
	if err := s.Save(t.Context(), &snapshot); err != nil {
		t.Fatal(err)
	}

	restored := start(t)
	if err := restored.Load(t.Context(), &snapshot); err != nil {
		t.Fatal(err)
	}
	rows, admin = connect(t, restored)
	i := 0
	err := rows.ReadRows(t.Context(), bigtable.InfiniteRange(""), func(row bigtable.Row) bool {
		item := row["f"][0]
		if row.Key() != keys[i] || string(item.Value) != fmt.Sprint(i) || item.Timestamp != bigtable.Timestamp(i*1000) {
			t.Errorf("row %d is %v", i, row)
		}
		i++
		return true
	})
	if err != nil || i != n {
		t.Errorf("%d rows, want %d: %v", i, n, err)
	}
	info, err := admin.TableInfo(t.Context(), "t")
	if err != nil || len(info.FamilyInfos) != 1 || info.FamilyInfos[0].GCPolicy != bigtable.MaxVersionsPolicy(1).String() {
		t.Errorf("the table is %+v, %v", info, err)
	}
}
