package naming

// LedgerVersionName is not stored. From store.ReadableVersion on, the ledger answers a read of this packed name with
// its version in decimal. Code above the ledger thus learns the version of the shard that holds a tenant.
const LedgerVersionName = HiddenPrefix + "version"
