using System.Collections.Concurrent;

namespace Skein.Federated.Clients;

/// <summary>
/// Threads that each have a model, and compute for whichever client is next. LibTorch has one thread in each of them, so that what is
/// computed does not depend on how many there are.
/// </summary>
internal sealed class WorkerThreads : IDisposable
{
    // LibTorch's backward pass recurses in places; the main thread's usual size is what it is tested with.
    private const int StackBytes = 8 << 20;

    private readonly BlockingCollection<Action<ClientModel>> work = [];
    private readonly ClientModel[] models;
    private readonly int threadsBefore = get_num_threads();

    /// <summary>Starts a thread for each model; takes the models over.</summary>
    public WorkerThreads(ClientModel[] models)
    {
        this.models = models;
        for (int i = 0; i < models.Length; i++)
        {
            ClientModel model = models[i];
            new Thread(() => Work(model), StackBytes) { Name = $"federated client {i}", IsBackground = true }.Start();
        }
    }

    /// <summary>Calls <paramref name="body"/> for each number from 0 to below <paramref name="count"/>, several at once.</summary>
    public async Task RunAsync(int count, Action<ClientModel, int> body, CancellationToken cancellationToken)
    {
        int next = -1;
        bool hasFailed = false;
        var all = new List<Task>();
        for (int i = 0; i < Math.Min(count, models.Length); i++)
        {
            var done = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
            all.Add(done.Task);
            work.Add(
                model =>
                {
                    try
                    {
                        for (int item; !Volatile.Read(ref hasFailed) && (item = Interlocked.Increment(ref next)) < count;)
                        {
                            cancellationToken.ThrowIfCancellationRequested();
                            body(model, item);
                        }

                        done.SetResult();
                    }
                    catch (Exception error)
                    {
                        Volatile.Write(ref hasFailed, true);
                        done.SetException(error);
                    }
                },
                cancellationToken);
        }

        await Task.WhenAll(all).ConfigureAwait(false);
    }

    /// <summary>Lets the threads end, which then free their models.</summary>
    public void Dispose()
    {
        work.CompleteAdding();
        set_num_threads(threadsBefore);
    }

    private void Work(ClientModel model)
    {
        set_num_threads(1);
        foreach (Action<ClientModel> item in work.GetConsumingEnumerable()) item(model);
        model.Dispose();
    }
}
