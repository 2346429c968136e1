package bigtablestore

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"cloud.google.com/go/bigtable"
	"cloud.google.com/go/bigtable/admin/apiv2/adminpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

func check(t *testing.T, cfg Config) string {
	t.Helper()
	found, err := Check(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	for _, f := range found {
		fmt.Fprintf(&b, "%s\n\t%s\n", f.Problem, f.Remedy)
	}
	return b.String()
}

func TestInit(t *testing.T) {
	cfg := emulate(t)
	if got := check(t, cfg); !strings.Contains(got, "no table quipu") || !strings.Contains(got, "quipu store init") {
		t.Errorf("without a table the check found %q", got)
	}
	for range 2 {
		if err := Init(t.Context(), cfg); err != nil {
			t.Fatal(err)
		}
		if got := check(t, cfg); got != "" {
			t.Errorf("the new table has problems: %s", got)
		}
	}

	// Somebody has been at it.
	admin, err := cfg.admin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	if err := admin.SetGCPolicy(t.Context(), "quipu", plain, bigtable.MaxAgePolicy(time.Hour)); err != nil {
		t.Fatal(err)
	}
	if err := admin.DeleteColumnFamily(t.Context(), "quipu", guarded); err != nil {
		t.Fatal(err)
	}
	if got := check(t, cfg); !strings.Contains(got, "no column family guarded") || !strings.Contains(got, "from the column family plain") {
		t.Errorf("the check of a spoiled table found %q", got)
	}
	if err := Init(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	if got := check(t, cfg); got != "" {
		t.Errorf("the mended table has problems: %s", got)
	}
}

// TestCheckRouting stands in for the administration of instances, which the emulator lacks.
func TestCheckRouting(t *testing.T) {
	cfg := emulate(t)
	if err := Init(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	cfg.AppProfile = "counting"
	several := &adminpb.AppProfile{RoutingPolicy: &adminpb.AppProfile_MultiClusterRoutingUseAny_{
		MultiClusterRoutingUseAny: &adminpb.AppProfile_MultiClusterRoutingUseAny{}}}
	one := func(transactions bool) *adminpb.AppProfile {
		return &adminpb.AppProfile{RoutingPolicy: &adminpb.AppProfile_SingleClusterRouting_{
			SingleClusterRouting: &adminpb.AppProfile_SingleClusterRouting{ClusterId: "c", AllowTransactionalWrites: transactions}}}
	}
	for _, c := range []struct {
		name    string
		profile *adminpb.AppProfile
		err     error
		want    string
	}{
		{"several clusters", several, nil, "several clusters"},
		{"no transactions", one(false), nil, "does not allow single-row transactions"},
		{"as it should be", one(true), nil, ""},
		{"no rights", nil, status.Error(codes.PermissionDenied, "no"), "roles/bigtable.viewer"},
	} {
		t.Run(c.name, func(t *testing.T) {
			cfg := cfg
			cfg.dial = []grpc.DialOption{grpc.WithUnaryInterceptor(func(ctx context.Context, method string, request, answer any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
				asked, ok := request.(*adminpb.GetAppProfileRequest)
				if !ok {
					return invoke(ctx, method, request, answer, conn, options...)
				}
				if asked.Name != "projects/p/instances/i/appProfiles/counting" {
					t.Errorf("asked for %s", asked.Name)
				}
				if c.err == nil {
					proto.Merge(answer.(proto.Message), c.profile)
				}
				return c.err
			})}
			got := check(t, cfg)
			if c.want == "" && got != "" || !strings.Contains(got, c.want) {
				t.Errorf("found %q, want %q", got, c.want)
			}
			if strings.Contains(c.want, "several") && !strings.Contains(got, "app-profiles update counting --project=p --instance=i --route-to=") {
				t.Errorf("no remedy in %q", got)
			}
		})
	}
}
