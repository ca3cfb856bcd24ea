using Orleans.Placement;
using Skein.Core;
using Skein.Federated.Devices.Updates;

namespace Skein.Federated.Server.Grains;

/// <summary>
/// The sum of the updates that one process has received in a round, made while others still come. The training adds up what its silos have,
/// so that nobody has to read a thousand updates when a round ends. Thread-safe.
/// </summary>
internal sealed class BranchSum
{
    // An update is added at once after the training has counted it.
    private static readonly TimeSpan LongestWait = TimeSpan.FromSeconds(2);

    private readonly Lock adding = new();
    private readonly HashSet<int> clients = [];
    private FixedPointSum sum = new();
    private readonly Signal change = new();
    private int round;

    /// <summary>No other one has it.</summary>
    public Guid Name { get; } = Guid.NewGuid();

    /// <summary>Adds an update, once.</summary>
    public void Add(int round, int client, ReadOnlySpan<float> update, int samples)
    {
        lock (adding)
        {
            if (round < this.round) return;
            if (round > this.round)
            {
                clients.Clear();
                (this.round, sum) = (round, new FixedPointSum());
            }

            if (clients.Add(client)) sum.Add(update, samples);
            change.Set();
        }
    }

    /// <summary>Returns the sum of these clients' updates; null if not all of them come, or if there are others in it.</summary>
    public async Task<long[]?> SumAsync(int round, int[] expected)
    {
        while (true)
        {
            Task next;
            lock (adding)
            {
                if (round == this.round && clients.SetEquals(expected)) return sum.ToArray();
                next = change.Next;
            }

            if (!await Signal.WaitAsync(next, LongestWait, TimeProvider.System, CancellationToken.None)) return null;
        }
    }
}

/// <summary>Lets the training reach a <see cref="BranchSum"/>, whose name is the key, in another process.</summary>
internal interface IBranchGrain : IGrainWithGuidKey
{
    /// <summary>Called in the process that has it, before anybody else does.</summary>
    Task BeginAsync();

    /// <summary>Returns the page of <see cref="BranchSum.SumAsync"/> that begins at that value. Pages are read in order.</summary>
    Task<long[]?> SumAsync(int round, int[] clients, int start);
}

/// <inheritdoc cref="IBranchGrain"/>
[KeepAlive]
[PreferLocalPlacement]
internal sealed class BranchGrain(BranchSum branch) : Grain, IBranchGrain
{
    private long[]? total;

    public Task BeginAsync() => Task.CompletedTask;

    public async Task<long[]?> SumAsync(int round, int[] clients, int start)
    {
        if (start == 0) total = this.GetPrimaryKey() == branch.Name ? await branch.SumAsync(round, clients) : null;
        if (total is not { } whole) return null;
        int end = Math.Min(whole.Length, start + BranchTotals.PageValues);
        if (end == whole.Length) total = null;
        return end - start == whole.Length ? whole : whole[start..end];
    }
}
