using System.Collections.Concurrent;

namespace Skein.Federated.Server.Storage;

/// <summary>
/// Threads for what waits for the disk. The pool has about one for each core: while these wait nothing is received, and the disk gets too
/// few files to flush them together. Thread-safe.
/// </summary>
internal sealed class DiskThreads : TaskScheduler
{
    private const int Count = 8;

    private static readonly BlockingCollection<Task> Waiting = [];
    private static readonly DiskThreads Shared = new();

    private DiskThreads()
    {
        for (int i = 0; i < Count; i++) new Thread(Work) { Name = "coordinator's disk", IsBackground = true }.UnsafeStart();
    }

    /// <summary>Does it on one of them.</summary>
    public static Task RunAsync(Action action) =>
        Task.Factory.StartNew(action, CancellationToken.None, TaskCreationOptions.RunContinuationsAsynchronously, Shared);

    protected override void QueueTask(Task task) => Waiting.Add(task);

    protected override bool TryExecuteTaskInline(Task task, bool taskWasPreviouslyQueued) => false;

    protected override IEnumerable<Task> GetScheduledTasks() => Waiting;

    private void Work()
    {
        foreach (Task task in Waiting.GetConsumingEnumerable()) TryExecuteTask(task);
    }
}
