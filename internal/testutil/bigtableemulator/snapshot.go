package bigtableemulator

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"

	"cloud.google.com/go/bigtable/admin/apiv2/adminpb"
	"cloud.google.com/go/bigtable/apiv2/bigtablepb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
)

// cellsPerWrite is the number of cells after which Save starts a new request.
const cellsPerWrite = 1000

// Save writes all tables to w, as a sequence of requests that recreate them.
func (s *Server) Save(ctx context.Context, w io.Writer) error {
	conn, err := s.dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	out := bufio.NewWriter(w)
	write := func(request proto.Message) error {
		wrapped, err := anypb.New(request)
		if err != nil {
			return err
		}
		_, err = protodelim.MarshalTo(out, wrapped)
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for parent := range s.parents {
		admin := adminpb.NewBigtableTableAdminClient(conn)
		tables, err := admin.ListTables(ctx, &adminpb.ListTablesRequest{Parent: parent})
		if err != nil {
			return fmt.Errorf("list the tables of %s: %w", parent, err)
		}
		for _, t := range tables.Tables {
			table, err := admin.GetTable(ctx, &adminpb.GetTableRequest{Name: t.Name})
			if err != nil {
				return fmt.Errorf("get table %s: %w", t.Name, err)
			}
			create := &adminpb.CreateTableRequest{Parent: parent, TableId: t.Name[len(parent+"/tables/"):],
				Table: &adminpb.Table{ColumnFamilies: table.ColumnFamilies, Granularity: table.Granularity}}
			if err := write(create); err != nil {
				return err
			}
			if err := saveRows(ctx, bigtablepb.NewBigtableClient(conn), t.Name, write); err != nil {
				return fmt.Errorf("save the rows of %s: %w", t.Name, err)
			}
		}
	}
	return out.Flush()
}

func saveRows(
	ctx context.Context, client bigtablepb.BigtableClient, table string, write func(proto.Message) error,
) error {
	rows, err := client.ReadRows(ctx, &bigtablepb.ReadRowsRequest{TableName: table})
	if err != nil {
		return err
	}
	request := &bigtablepb.MutateRowsRequest{TableName: table}
	for {
		response, err := rows.Recv()
		if err == nil {
			// bttest includes the row, family and column in every chunk.
			for _, c := range response.Chunks {
				set := &bigtablepb.Mutation_SetCell{FamilyName: c.FamilyName.GetValue(), ColumnQualifier: c.Qualifier.GetValue(),
					TimestampMicros: c.TimestampMicros, Value: c.Value}
				request.Entries = append(request.Entries, &bigtablepb.MutateRowsRequest_Entry{RowKey: c.RowKey,
					Mutations: []*bigtablepb.Mutation{{Mutation: &bigtablepb.Mutation_SetCell_{SetCell: set}}}})
			}
		} else if !errors.Is(err, io.EOF) {
			return err
		}
		if n := len(request.Entries); n >= cellsPerWrite || err != nil && n > 0 {
			if err := write(request); err != nil {
				return err
			}
			request.Entries = nil
		}
		if err != nil {
			return nil
		}
	}
}

// Load restores the output of Save. The emulator must have no tables.
func (s *Server) Load(ctx context.Context, r io.Reader) error {
	conn, err := s.dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	in := bufio.NewReader(r)
	for {
		wrapped := new(anypb.Any)
		if err := (protodelim.UnmarshalOptions{MaxSize: 1 << 28}).UnmarshalFrom(in, wrapped); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		request, err := wrapped.UnmarshalNew()
		if err != nil {
			return err
		}
		switch request := request.(type) {
		case *adminpb.CreateTableRequest:
			_, err = adminpb.NewBigtableTableAdminClient(conn).CreateTable(ctx, request)
		case *bigtablepb.MutateRowsRequest:
			err = loadRows(ctx, bigtablepb.NewBigtableClient(conn), request)
		default:
			err = fmt.Errorf("unexpected %T in the snapshot", request)
		}
		if err != nil {
			return err
		}
	}
}

func loadRows(ctx context.Context, client bigtablepb.BigtableClient, request *bigtablepb.MutateRowsRequest) error {
	responses, err := client.MutateRows(ctx, request)
	if err != nil {
		return err
	}
	for {
		response, err := responses.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		for _, e := range response.Entries {
			if e.Status.GetCode() != 0 {
				return fmt.Errorf("row %q: %s", request.Entries[e.Index].RowKey, e.Status.GetMessage())
			}
		}
	}
}

func (s *Server) dial() (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+s.Address, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<28)))
}
