using Skein.Data.Preprocessing.Decisions;

namespace Skein.Workloads.Tables;

/// <summary>The splits that a learner makes within a table's training rows. A run stores them under the digest of its table.</summary>
internal static class InnerSplits
{
    /// <summary>Returns the <see cref="RowKeys.HoldOutForStopping"/> of a run. Collective.</summary>
    public static RowRole[] HoldOutForStopping(RowKeys keys, long seed, RunDecisions? decisions)
    {
        if (decisions?.FindDigest(TableDecisions.Name) is not { } table) return Draw();
        return decisions.Assign("stopping", table, keys.Count, keys.Group, notices: [], Draw);

        RowRole[] Draw() => keys.HoldOutForStopping(seed);
    }

    /// <summary>Returns the <see cref="RowKeys.Folds"/> of a run, given the keys of all ranks.</summary>
    public static int[] AssignFolds(RowKeys all, int count, long seed, RunDecisions? decisions)
    {
        const string Name = "blend";
        if (decisions?.FindDigest(TableDecisions.Name) is not { } table) return all.Folds(count, seed);
        StoredFolds? stored = decisions.Find<StoredFolds>(Name, table);
        if (stored?.Count == count && stored.Folds.Length == all.Count) return stored.Folds;

        int[] folds = all.Folds(count, seed);
        decisions.Set(Name, new StoredFolds(count, folds) { Digest = table });
        return folds;
    }

    private sealed record StoredFolds(int Count, int[] Folds) : Decision;
}
