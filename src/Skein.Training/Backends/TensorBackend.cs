using System.Runtime.CompilerServices;
using Skein.Training.Backends.Nccl;
using static TorchSharp.torch;

namespace Skein.Training.Backends;

/// <summary>
/// Collectives and messages on tensors of any device, among the ranks of a process group. All ranks start the same collectives in the same
/// order. Not thread-safe.
/// </summary>
/// <remarks>The compiler fills in <c>file</c> and <c>line</c>, for the flight recorder.</remarks>
internal abstract class TensorBackend(ProcessGroup group)
{
    public ProcessGroup Group => group;

    /// <summary>
    /// Whether messages have no tags, and a send holds up this rank's later calls until it is received. All ranks must then start their
    /// messages in one global order.
    /// </summary>
    public virtual bool MatchesByOrder => false;

    /// <summary>Returns the backend that the group's job has chosen. It lives as long as the group. Collective.</summary>
    /// <param name="group">The ranks.</param>
    /// <param name="device">The device of this rank's tensors.</param>
    /// <param name="uses">The calls to include in the self-test, besides all-reduce.</param>
    public static TensorBackend Of(ProcessGroup group, Device device, params ReadOnlySpan<TensorCallKind> uses) =>
        group is { Backend: CollectiveBackend.Nccl, WorldSize: > 1 } ? NcclBackend.Open(group, device, uses) : new HostBackend(group);

    /// <summary>
    /// Starts a call beside the computation, after the operators that were issued so far. The caller must not use or free the tensors'
    /// memory before <see cref="ITransfer.Wait"/>.
    /// </summary>
    public abstract ITransfer Start(in TensorCall call, [CallerFilePath] string file = "", [CallerLineNumber] int line = 0);

    /// <summary>Makes a call whose result the next operator may use.</summary>
    public virtual void Run(in TensorCall call, [CallerFilePath] string file = "", [CallerLineNumber] int line = 0) =>
        Start(call, file, line).Wait();
}

/// <summary>A call that a <see cref="TensorBackend"/> has started.</summary>
internal interface ITransfer
{
    /// <summary>Whether the call is known to have ended, so that <see cref="Wait"/> delays nothing.</summary>
    bool IsCompleted { get; }

    /// <summary>Orders later operators after the call. With NCCL, this does not block the host. Call it once.</summary>
    /// <exception cref="SkeinException">The job has failed.</exception>
    void Wait();

    /// <summary>Replaces <see cref="Wait"/> after an error: makes it safe to free the tensors, and ignores the outcome.</summary>
    void Abandon();
}
