namespace Skein.Training.Checkpointing.Transfer;

/// <summary>
/// Gathers one message from every rank on rank 0, and returns a one-byte answer. It uses the job's key-value store, so that a background
/// checkpoint can commit while training uses the process group. The messages are joined along a binomial tree, so a rank's requests grow
/// with the logarithm of the world size. All ranks must have ended a round before any begins the next.
/// </summary>
internal sealed class ReportTree(ProcessGroup group, int rank, int ranks)
{
    // The store's limit for a value. A longer message is split, and its last piece is shorter than this, even if empty.
    private const int PieceBytes = 1 << 20;

    // The keys that this rank has set in the last round, which the next round deletes.
    private readonly Queue<string> posted = [];

    /// <summary>
    /// Returns all ranks' reports on rank 0, and null on the others. <paramref name="round"/> names this gather and its answer, and
    /// prefixes their keys in the store.
    /// </summary>
    public async Task<byte[][]?> GatherAsync(string round, byte[] report)
    {
        while (posted.TryDequeue(out string? earlier)) await group.WithdrawAsync(earlier).ConfigureAwait(false);
        // This rank's report, prefixed with its length, and then those of its subtrees in rank order.
        List<byte> joined = [.. BitConverter.GetBytes(report.Length), .. report];
        for (int distance = 1; (rank & distance) == 0 && rank + distance < ranks; distance *= 2)
        {
            for (int number = 0; ; number++)
            {
                byte[] piece = await group.ReadAsync($"{round}/{rank + distance}/{number}").ConfigureAwait(false);
                joined.AddRange(piece);
                if (piece.Length < PieceBytes) break;
            }
        }

        byte[] all = [.. joined];
        if (rank == 0) return Split(all);
        for (int start = 0; start <= all.Length; start += PieceBytes)
        {
            Memory<byte> piece = all.AsMemory(start, Math.Min(PieceBytes, all.Length - start));
            await PostAsync($"{round}/{rank}/{start / PieceBytes}", piece).ConfigureAwait(false);
        }

        return null;
    }

    /// <summary>Posts rank 0's answer to the reports.</summary>
    public Task AnswerAsync(string round, byte answer) => PostAsync($"{round}/done", new[] { answer });

    /// <summary>Waits for rank 0's answer.</summary>
    public async Task<byte> ReadAnswerAsync(string round) => (await group.ReadAsync($"{round}/done").ConfigureAwait(false))[0];

    private Task PostAsync(string name, ReadOnlyMemory<byte> value)
    {
        posted.Enqueue(name);
        return group.PostAsync(name, value);
    }

    /// <summary>Splits the joined, length-prefixed reports into one for each rank.</summary>
    private byte[][] Split(ReadOnlySpan<byte> joined)
    {
        var reports = new byte[ranks][];
        foreach (ref byte[] report in reports.AsSpan())
        {
            report = joined.Slice(sizeof(int), BitConverter.ToInt32(joined)).ToArray();
            joined = joined[(sizeof(int) + report.Length)..];
        }

        return reports;
    }
}
