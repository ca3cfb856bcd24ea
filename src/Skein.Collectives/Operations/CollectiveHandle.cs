using Skein.Collectives.Recording;

namespace Skein.Collectives;

/// <summary>
/// A handle to an asynchronous collective. Await it or call <see cref="Wait"/>, and do not touch the call's buffers until then. The handles
/// of one group complete in call order. Thread-safe.
/// </summary>
public sealed class CollectiveHandle
{
    private readonly TaskCompletionSource completion = new(TaskCreationOptions.RunContinuationsAsynchronously);

    internal CollectiveHandle() { }

    /// <summary>Whether the collective has finished, successfully or not.</summary>
    public bool IsCompleted => completion.Task.IsCompleted;

    /// <summary>Returns a task that completes with the collective.</summary>
    public Task AsTask() => completion.Task;

    /// <summary>Blocks until the call has finished.</summary>
    /// <exception cref="SkeinException">The collective failed, which also fails the process group.</exception>
    public void Wait()
    {
        if (TraceLog.OfThisProcess is { IsOn: true } trace && !IsCompleted) WaitTraced(trace);
        else completion.Task.Block();
    }

    /// <summary>Supports <c>await</c>.</summary>
    public TaskAwaiter GetAwaiter() => completion.Task.GetAwaiter();

    private void WaitTraced(TraceLog trace)
    {
        long began = Stopwatch.GetTimestamp();
        try
        {
            completion.Task.Block();
        }
        finally
        {
            trace.Add(TraceKind.Wait, "wait for communication", began);
        }
    }

    internal void Complete() => completion.SetResult();

    internal void Fail(Exception error) => completion.SetException(error);
}
