// Package upgrade tests this build together with the previous release, which it builds from the Git history.
//
//	main_test.go          the parts of TestUpgrade
//	drill_test.go         the stages of the drill, which upgrades a cluster, rolls it back, and upgrades it again
//	features_test.go      the work that one build leaves half done and the other continues; add a new feature here
//	history_test.go       TestQuotaHistory, which reads the months of quotas a year after an upgrade from 0.2.0
//	skip_test.go          TestSkippedRelease, in which a release that is too old must not run beside this build
//	nan_test.go           TestTenantNaN, which follows a recipe of the upgrade guide
//	programs_test.go      the libraries, package persist and the importer of one build, with the server of the other
//	differential_test.go  TestDifferential, which compares what both builds store for generated requests
//	generator_test.go     the sections of those requests; add a feature here once it is released
//
// The previous release is the newest one that has a file e2e/testdata/releases/X/commit. To test against another Git
// revision, name it in QUIPU_PREVIOUS_RELEASE:
//
//	QUIPU_PREVIOUS_RELEASE=main go test -v -tags integration ./e2e/upgrade -run 'TestUpgrade/embedded'
package upgrade
