using System.Numerics.Tensors;
using Skein.Workloads.Trees;

namespace Skein.Jobs;

/// <summary>Runs the sites of a simulation as threads, and adds up their vectors.</summary>
/// <param name="count">The number of sites.</param>
/// <param name="workers">The most sites that compute at once.</param>
internal sealed class ThreadSites(int count, int workers)
{
    private readonly Memory<long>[] parts = new Memory<long>[count];

    /// <summary>The number of sums so far, and the bytes of one site's parts. A site may reset them between two sums.</summary>
    public (long Sums, long Bytes) Traffic { get; set; }

    /// <summary>Runs the work of every site. If one fails, the others are cancelled, and its error is thrown.</summary>
    public async Task RunAsync(Action<int, SiteSums> work, CancellationToken cancellationToken)
    {
        using var end = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        using var barrier = new Barrier(count, _ => AddUp());
        using var turns = new SemaphoreSlim(workers);
        await Task.WhenAll(Enumerable.Range(0, count).Select(site =>
            Task.Factory.StartNew(() => Run(site), end.Token, TaskCreationOptions.LongRunning, TaskScheduler.Default)));

        void Run(int site)
        {
            try
            {
                turns.Wait(end.Token);
                work(site, new(values =>
                {
                    parts[site] = values;
                    turns.Release();
                    barrier.SignalAndWait(end.Token);
                    turns.Wait(end.Token);
                }));
                turns.Release();
            }
            catch
            {
                end.Cancel();
                throw;
            }
        }
    }

    private void AddUp()
    {
        Span<long> sum = parts[0].Span;
        foreach (Memory<long> part in parts.AsSpan(1)) TensorPrimitives.Add(sum, part.Span, sum);
        foreach (Memory<long> part in parts.AsSpan(1)) sum.CopyTo(part.Span);
        Traffic = (Traffic.Sums + 1, Traffic.Bytes + ((long)sum.Length * sizeof(long)));
    }
}
