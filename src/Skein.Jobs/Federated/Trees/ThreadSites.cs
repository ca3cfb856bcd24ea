using System.Numerics.Tensors;

namespace Skein.Jobs.Federated.Trees;

/// <summary>Runs the sites of a simulation as threads, and adds up their vectors.</summary>
/// <param name="count">The number of sites.</param>
/// <param name="workers">The most sites that compute at once.</param>
internal sealed class ThreadSites(int count, int workers)
{
    private readonly Memory<long>[] parts = new Memory<long>[count];

    // A monitor blocks at once. Barrier and SemaphoreSlim first yield their time slices, which is slow on a busy machine.
    private readonly object gate = new();
    private int arrived, computing;
    private long completed;

    /// <summary>The number of sums so far, and the bytes of one site's parts. A site may reset them between two sums.</summary>
    public (long Sums, long Bytes) Traffic { get; set; }

    /// <summary>Runs the work of every site. If one fails, the others are cancelled, and its error is thrown.</summary>
    public async Task RunAsync(Action<int, Action<Memory<long>>> work, CancellationToken cancellationToken)
    {
        using var end = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        using CancellationTokenRegistration waking = end.Token.Register(() =>
        {
            lock (gate) Monitor.PulseAll(gate);
        });
        await Task.WhenAll(Enumerable.Range(0, count).Select(site =>
            Task.Factory.StartNew(() => Run(site), end.Token, TaskCreationOptions.LongRunning, TaskScheduler.Default)));

        void Run(int site)
        {
            try
            {
                lock (gate) TakeTurn(after: 0, end.Token);
                work(site, values => Sum(site, values, end.Token));
                lock (gate) EndTurn();
            }
            catch
            {
                end.Cancel();
                throw;
            }
        }
    }

    private void Sum(int site, Memory<long> values, CancellationToken end)
    {
        lock (gate)
        {
            (parts[site], long number) = (values, completed + 1);
            if (++arrived == count) AddUp();
            EndTurn();
            TakeTurn(number, end);
        }
    }

    // Waits until so many sums are complete and a worker is free.
    private void TakeTurn(long after, CancellationToken end)
    {
        while (!end.IsCancellationRequested && (completed < after || computing >= workers)) Monitor.Wait(gate);
        end.ThrowIfCancellationRequested();
        computing++;
    }

    private void EndTurn()
    {
        computing--;
        Monitor.PulseAll(gate);
    }

    private void AddUp()
    {
        Span<long> sum = parts[0].Span;
        foreach (Memory<long> part in parts.AsSpan(1)) TensorPrimitives.Add(sum, part.Span, sum);
        foreach (Memory<long> part in parts.AsSpan(1)) sum.CopyTo(part.Span);
        (arrived, completed) = (0, completed + 1);
        Traffic = (Traffic.Sums + 1, Traffic.Bytes + ((long)sum.Length * sizeof(long)));
    }
}
