using Skein.Jobs.Federated.Scoring;

namespace Skein.Jobs.Federated.Trees;

/// <summary>
/// The records of a federation of trees, by phase: the rounds, and then the score. With <c>--refit</c>, the rounds on all rows follow, and
/// an empty record completes them.
/// </summary>
internal sealed class TreeHistory
{
    public List<LearnerRound> Rounds { get; } = [];

    /// <summary>The record with the sums of <see cref="PooledScoring"/>; null before it.</summary>
    public TreeRecord? Scored { get; private set; }

    public List<LearnerRound> RefitRounds { get; } = [];

    public bool IsRefitted { get; private set; }

    public static TreeHistory Read(IEnumerable<byte[]> records)
    {
        var history = new TreeHistory();
        foreach (byte[] record in records) history.Add(TreeFederation.Parse(record));
        return history;
    }

    public void Add(TreeRecord record)
    {
        if (record.Round is { } round) (Scored is null ? Rounds : RefitRounds).Add(round);
        else if (Scored is null) Scored = record;
        else IsRefitted = true;
    }
}
