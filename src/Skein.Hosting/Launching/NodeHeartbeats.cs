namespace Skein.Hosting.Launching;

/// <summary>
/// A launcher's view of the counters that all launchers raise about once a second. A node is silent if its counter is the same in two
/// readings that are far enough apart, so a slow reader accuses nobody.
/// </summary>
/// <remarks>
/// The launcher that hosts the store watches all launchers. In an elastic job, the other launchers do so too, and each of them reads 16
/// counters per second. Among the workers of an elastic job, rank 0 watches all ranks, and the other ranks watch rank 0.
/// </remarks>
internal sealed class NodeHeartbeats(LaunchOptions options, TimeSpan silenceLimit)
{
    private const int NodesPerReading = 16;

    private readonly (long Count, long ReadAt)?[] beats = new (long, long)?[options.Nodes];
    private readonly bool[] silent = new bool[options.Nodes];
    private int next = options.NodeRank;

    public static string KeyOf(int node) => $"launcher/beat/{node}";

    public bool IsSilent(int node) => silent[node];

    public Task SendAsync(Store store, CancellationToken cancellationToken) =>
        store.AddAsync(KeyOf(options.NodeRank), 1, cancellationToken);

    /// <summary>Returns the nodes that have become silent.</summary>
    /// <param name="store">The job's.</param>
    /// <param name="hostsStore">The store's host reads all counters. Over the network, each call reads only the next few.</param>
    /// <param name="cancellationToken">Gives up.</param>
    public async Task<IReadOnlyList<int>> ListenAsync(Store store, bool hostsStore, CancellationToken cancellationToken)
    {
        int length = hostsStore ? options.Nodes : Math.Min(options.Nodes, NodesPerReading);
        int[] nodes = [.. Enumerable.Range(next, length).Select(node => node % options.Nodes)];
        next = (next + length) % options.Nodes;
        long askedAt = options.Clock.GetTimestamp();
        string?[] texts = await store.ReadAllAsync(Array.ConvertAll(nodes, KeyOf), cancellationToken).ConfigureAwait(false);

        List<int> news = [];
        foreach ((int node, long count) in nodes.Zip(texts.Select(Store.ParseCounter)))
        {
            if (beats[node] is not { } last || last.Count != count)
            {
                beats[node] = (count, options.Clock.GetTimestamp());
                silent[node] = false;
            }
            else if (!silent[node] && options.Clock.GetElapsedTime(last.ReadAt, askedAt) >= silenceLimit)
            {
                silent[node] = true;
                // A node that never came is reported by the workers' rendezvous, after the job's own timeout.
                if (count > 0) news.Add(node);
            }
        }

        return news;
    }
}
