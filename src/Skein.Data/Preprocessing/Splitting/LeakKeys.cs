using Skein.Data.Preprocessing.Plan;

namespace Skein.Data.Preprocessing.Splitting;

/// <summary>The cells of a plan's <see cref="TablePlan.Leak"/> in this rank's rows. They choose only the rows that are scored.</summary>
/// <param name="Groups">The hash of each row's group, or null.</param>
/// <param name="Times">Each row's time, which is NaN if it has none; or null.</param>
internal sealed record LeakKeys(ulong[]? Groups, double[]? Times)
{
    /// <summary>Returns the keys of a random split with these groups and times. Collective.</summary>
    /// <param name="random">The keys, whose units are the copies of a row.</param>
    /// <param name="firstRow">The number of rows on earlier ranks.</param>
    public RowKeys AddTo(RowKeys random, int firstRow)
    {
        // The user has not named the column, so a gap in it is no error. Such a row is never scored.
        double[]? times = Times is null ? null : Array.ConvertAll(Times, static time => double.IsNaN(time) ? double.MinValue : time);
        if (Groups is null) return random with { Times = times };

        int[] units = DeclaredGroups.Number(Groups, firstRow);
        if (random.Units is { } copies) units = Duplicates.JoinGroups(random.Group, Groups, units, copies, mayBeChance: true) ?? units;
        return random with { Units = units, Times = times, HasGroups = true };
    }
}
