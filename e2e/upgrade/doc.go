// Package upgrade tests this build together with the previous release, which it builds from the Git history.
//
//	main_test.go      the list of tests
//	drill_test.go     the stages of the drill, which upgrades a cluster, rolls it back, and upgrades it again
//	features_test.go  the work that one build leaves half done and the other continues; add a new feature here
//	programs_test.go  the libraries, package persist and the importer of one build, with the server of the other
//
// The previous release is the newest one that has a file e2e/testdata/releases/X/commit. To test against another Git
// revision, name it in QUIPU_PREVIOUS_RELEASE:
//
//	QUIPU_PREVIOUS_RELEASE=main go test -v -tags integration ./e2e/upgrade -run 'TestUpgrade/embedded'
package upgrade
