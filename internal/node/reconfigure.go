package node

import "errors"

// ValidateConfig returns the errors that New would return for invalid settings, tokens or certificates.
// It does not check whether the node can or may listen on its addresses.
func ValidateConfig(cfg Config) error {
	_, tokensErr := cfg.Access.readTokens()
	_, certificateErr := cfg.readCertificate()
	return errors.Join(cfg.validate(), tokensErr, certificateErr)
}

// Reconfigure applies the settings of cfg that can change while the node runs, and ignores the others.
// The caller must have checked cfg with ValidateConfig. It is safe to call while the node serves requests.
//
// To make a setting reloadable, apply it here and add the tag reload:"" to its flag.
func (n *Node) Reconfigure(cfg Config) {
	n.allowFlush.Store(cfg.AllowFlush)
	n.limits.Set(cfg.TenantRateLimit, cfg.TenantMaxNames)
}

// collectReloads reports whether the last reload of each file succeeded.
func (n *Node) collectReloads(emit emitFunc) {
	status := n.files.Status()
	if n.cfg.ReloadFailed != nil {
		status["configuration"] = !n.cfg.ReloadFailed()
	}
	for file, ok := range status {
		emit("quipu_reload_success", "1 if the last reload of the file succeeded.", gauge, boolToFloat(ok), "file", file)
	}
}
