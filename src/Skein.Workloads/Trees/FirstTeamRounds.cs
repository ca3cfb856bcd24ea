using System.Text;
using Skein.Collectives;
using Skein.Collectives.Primitives;
using Skein.Workloads.Scheduling;

namespace Skein.Workloads.Trees;

/// <summary>
/// Grows the rounds on the first team, and sends each to all ranks, so that any of them can save the trees or outlive the others. The team
/// grows the next round meanwhile, which hides the network's delay and wastes at most the last round.
/// </summary>
internal sealed class FirstTeamRounds : IRoundSource
{
    private readonly ProcessGroup everyone;
    private readonly LocalBoosters? boosters;
    private Task<BoostingRound>? next;
    private string? featureInfos;

    private FirstTeamRounds(ProcessGroup everyone, LocalBoosters? boosters)
    {
        this.everyone = everyone;
        this.boosters = boosters;
    }

    /// <summary>Copies the rows to the first team, which keeps only their bins. Collective.</summary>
    public static FirstTeamRounds Load(BoosterPlan plan, FitTeams teams)
    {
        List<IDisposable> copies = [];
        LocalBoosters? boosters = null;
        try
        {
            TreeRows? training = plan.Training.CopyTo(teams, teamCount: 1, copies);
            TreeRows? stopping = plan.Stopping?.CopyTo(teams, teamCount: 1, copies);
            SharedReading.Of(teams.Everyone).Together(() =>
            {
                if (teams.IsFirst) boosters = LocalBoosters.Load(plan with { Training = training!, Stopping = stopping }, teams.Own);
            });
            return new(teams.Everyone, boosters);
        }
        catch
        {
            boosters?.Dispose();
            throw;
        }
        finally
        {
            foreach (IDisposable copy in copies) copy.Dispose();
        }
    }

    public BoostingRound Grow()
    {
        if (boosters is null) return Unpack(everyone.BroadcastBytes(null, root: 0));
        BoostingRound round = next is null ? boosters.Grow() : next.Block();
        next = Task.Factory.StartNew(boosters.Grow, CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);
        everyone.BroadcastBytes(everyone.Rank == 0 ? Pack(round) : null, root: 0);
        return round;
    }

    public void Dispose()
    {
        if (next is not null) Task.WhenAny(next).Block();
        boosters?.Dispose();
    }

    private byte[] Pack(BoostingRound round)
    {
        using var stream = new MemoryStream();
        using var writer = new BinaryWriter(stream, Encoding.UTF8);
        writer.Write(round.Loss);
        foreach (double? optional in (double?[])[round.StoppingLoss, round.StoppingError])
        {
            writer.Write(optional is not null);
            if (optional is { } value) writer.Write(value);
        }

        writer.Write(round.Text?.Trees.Count ?? 0);
        if (round.Text is not { } text) return stream.ToArray();
        foreach (Tree tree in text.Trees) writer.Write(tree.Text);
        writer.Write(text.Objective);
        // They never change, and those of a wide table are far longer than a tree.
        if (featureInfos is null) writer.Write(featureInfos = text.FeatureInfos!);
        return stream.ToArray();
    }

    private BoostingRound Unpack(byte[] packed)
    {
        using var reader = new BinaryReader(new MemoryStream(packed), Encoding.UTF8);
        double loss = reader.ReadDouble();
        double? stoppingLoss = reader.ReadBoolean() ? reader.ReadDouble() : null;
        double? stoppingError = reader.ReadBoolean() ? reader.ReadDouble() : null;
        var round = new BoostingRound(null, loss, stoppingLoss) { StoppingError = stoppingError };
        Tree[] trees = [.. Enumerable.Range(0, reader.ReadInt32()).Select(_ => new Tree(reader.ReadString()))];
        if (trees.Length == 0) return round;
        string objective = reader.ReadString();
        featureInfos ??= reader.ReadString();
        return round with { Text = new(objective, trees) { FeatureInfos = featureInfos } };
    }
}
