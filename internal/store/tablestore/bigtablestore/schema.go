package bigtablestore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"cloud.google.com/go/bigtable"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// versionAge is how long a row's version is kept; see the package's comment.
const versionAge = 30 * 24 * time.Hour

// families are the table's column families and what is kept in them.
func families() map[string]bigtable.GCPolicy {
	latest := bigtable.MaxVersionsPolicy(1)
	return map[string]bigtable.GCPolicy{
		plain:   latest,
		guarded: latest,
		version: bigtable.UnionPolicy(latest, bigtable.MaxAgePolicy(versionAge)),
	}
}

// Init creates the table, or what is missing of it. It may be repeated.
func Init(ctx context.Context, cfg Config) error {
	if err := cfg.validate(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, max(cfg.Timeout, time.Minute)) // a new table takes its time
	defer cancel()
	admin, err := cfg.admin(ctx)
	if err != nil {
		return err
	}
	defer admin.Close()
	err = admin.CreateTableFromConf(ctx, &bigtable.TableConf{TableID: cfg.Table, Families: families()})
	if status.Code(err) != codes.AlreadyExists {
		return cfg.explain(err)
	}
	info, err := admin.TableInfo(ctx, cfg.Table)
	if err != nil {
		return cfg.explain(err)
	}
	for name, policy := range families() {
		if !slices.Contains(info.Families, name) {
			if err := admin.CreateColumnFamily(ctx, cfg.Table, name); err != nil {
				return cfg.explain(err)
			}
		} else if rule(info, name) == policy.String() {
			continue
		}
		if err := admin.SetGCPolicy(ctx, cfg.Table, name, policy); err != nil {
			return cfg.explain(err)
		}
	}
	return nil
}

func (c *Config) admin(ctx context.Context) (*bigtable.AdminClient, error) {
	options, err := c.options()
	if err != nil {
		return nil, err
	}
	admin, err := bigtable.NewAdminClient(ctx, c.Project, c.Instance, options...)
	if err != nil {
		return nil, fmt.Errorf("connect to Bigtable's administration: %w", err)
	}
	return admin, nil
}

func rule(info *bigtable.TableInfo, family string) string {
	for _, f := range info.FamilyInfos {
		if f.Name == family {
			return f.GCPolicy
		}
	}
	return ""
}

// Check looks for all that the store needs. An error says that it could not look.
func Check(ctx context.Context, cfg Config) ([]table.Finding, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, cfg.Timeout)
	defer cancel()
	var found []table.Finding
	t, err := Open(ctx, cfg)
	if err == nil {
		t.Close()
	} else if f, ok := cfg.diagnose(err); ok {
		found = append(found, f)
	} else {
		return nil, err
	}
	for _, check := range []func(context.Context, *Config) ([]table.Finding, error){checkRouting, checkFamilies} {
		more, err := check(ctx, &cfg)
		switch status.Code(err) {
		case codes.OK:
			found = append(found, more...)
		case codes.Unimplemented: // by emulators
		case codes.NotFound: // found already
		case codes.PermissionDenied:
			found = append(found, table.Finding{
				Problem: fmt.Sprintf("the settings of the instance can't be read: %v", err),
				Remedy:  "run the check with the role roles/bigtable.viewer; nodes do without it",
			})
		default:
			return found, err
		}
	}
	return found, nil
}

// checkRouting: without transactions on rows nothing can be changed, and in another cluster
// a node would not see what was acknowledged.
func checkRouting(ctx context.Context, cfg *Config) ([]table.Finding, error) {
	options, err := cfg.options()
	if err != nil {
		return nil, err
	}
	admin, err := bigtable.NewInstanceAdminClient(ctx, cfg.Project, options...)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	name := cfg.AppProfile
	if name == "" {
		name = "default"
	}
	profile, err := admin.GetAppProfile(ctx, cfg.Instance, name)
	if err != nil {
		return nil, err
	}
	problem := ""
	if routing := profile.GetSingleClusterRouting(); routing == nil {
		problem = "may send requests to several clusters, where a node would not see what another one was told is counted"
	} else if !routing.AllowTransactionalWrites {
		problem = "does not allow single-row transactions"
	} else {
		return nil, nil
	}
	return []table.Finding{{
		Problem: fmt.Sprintf("the app profile %s %s", name, problem),
		Remedy: fmt.Sprintf("gcloud bigtable app-profiles update %s --project=%s --instance=%s --route-to=CLUSTER --transactional-writes; "+
			"all nodes need the same cluster", name, cfg.Project, cfg.Instance),
	}}, nil
}

// checkFamilies: a rule by age would take counters away.
func checkFamilies(ctx context.Context, cfg *Config) ([]table.Finding, error) {
	admin, err := cfg.admin(ctx)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	info, err := admin.TableInfo(ctx, cfg.Table)
	if err != nil {
		return nil, err
	}
	var found []table.Finding
	for name, policy := range families() {
		problem := ""
		if !slices.Contains(info.Families, name) {
			problem = fmt.Sprintf("the table %s has no column family %s", cfg.Table, name)
		} else if is := rule(info, name); is != policy.String() {
			problem = fmt.Sprintf("garbage collection takes from the column family %s of table %s what fits %q, where it should be %q", name, cfg.Table, is, policy)
		}
		if problem != "" {
			found = append(found, table.Finding{Problem: problem, Remedy: "quipu store init"})
		}
	}
	return found, nil
}

// diagnose tells what an answer of the service means for who runs Quipu.
func (c *Config) diagnose(err error) (table.Finding, bool) {
	switch status.Code(err) {
	case codes.NotFound:
		return table.Finding{
			Problem: fmt.Sprintf("there is no table %s in instance %s of project %s", c.Table, c.Instance, c.Project),
			Remedy:  "quipu store init creates the table; the instance has to be there",
		}, true
	case codes.PermissionDenied, codes.Unauthenticated:
		return table.Finding{
			Problem: "Bigtable does not let us in",
			Remedy:  "give the node's account the role roles/bigtable.user, and for quipu store init roles/bigtable.admin",
		}, true
	case codes.FailedPrecondition:
		return table.Finding{
			Problem: "Bigtable refuses transactions on rows",
			Remedy:  "use an app profile that routes to a single cluster and allows single-row transactions; quipu store check says how",
		}, true
	}
	return table.Finding{}, false
}

// explain adds to an error what to do about it.
func (c *Config) explain(err error) error {
	if f, ok := c.diagnose(err); ok {
		return errors.Join(fmt.Errorf("%s: %s", f.Problem, f.Remedy), err)
	}
	return err
}
