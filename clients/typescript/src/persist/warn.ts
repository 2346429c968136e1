type Topic = 'client' | 'damage' | 'directory' | 'order' | 'reset';

const warned = new Set<Topic>();

/** Emits a process warning, unless there has been one on the topic. */
export function warnOnce(topic: Topic, message: string): void {
  if (warned.has(topic)) return;
  warned.add(topic);
  process.emitWarning(message, 'QuipuWarning');
}
