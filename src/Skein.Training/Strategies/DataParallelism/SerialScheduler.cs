using System.Collections.Concurrent;

namespace Skein.Training.Strategies.DataParallelism;

/// <summary>Runs tasks in order on a thread of its own, which starts with the first. Only one thread may queue them.</summary>
/// <remarks>
/// These tasks block in collectives. On the thread pool of a host with few cores, they would hold up the acceptance of the very
/// connections that they wait for, by about a second each.
/// </remarks>
internal sealed class SerialScheduler(string name) : TaskScheduler, IDisposable
{
    private readonly BlockingCollection<Task> queue = [];
    private Thread? thread;

    /// <summary>Waits for the queued tasks, and ends the thread.</summary>
    public void Dispose()
    {
        queue.CompleteAdding();
        thread?.Join();
        queue.Dispose();
    }

    protected override void QueueTask(Task task)
    {
        queue.Add(task);
        if (thread is not null) return;
        thread = new Thread(Work) { IsBackground = true, Name = name };
        thread.Start();
    }

    protected override bool TryExecuteTaskInline(Task task, bool taskWasPreviouslyQueued) => false;

    protected override IEnumerable<Task> GetScheduledTasks() => queue.ToArray();

    private void Work()
    {
        foreach (Task task in queue.GetConsumingEnumerable()) TryExecuteTask(task);
    }
}
