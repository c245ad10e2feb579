/**
 * Locks, service discovery and configuration with a Quorate cluster. Start at {@link quorate.Quorate}.
 *
 * <p>Unless it says otherwise, each class is safe for use by several threads. Callbacks and the futures of this library run on its callback
 * threads, never on those of gRPC, so they may block. Each failure is a {@link quorate.QuorateException}.
 */
package quorate;
