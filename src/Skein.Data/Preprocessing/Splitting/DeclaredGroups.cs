using Skein.Data.Preprocessing.Plan;

namespace Skein.Data.Preprocessing.Splitting;

/// <summary>Checks and splits the groups of <c>--group-column</c>, for data of any kind. All methods are collective.</summary>
/// <param name="column">The option's value.</param>
/// <param name="unit">The noun for a sample, such as <c>row</c>.</param>
/// <param name="ranks">The ranks that each hold consecutive samples.</param>
/// <param name="notices">Takes the findings.</param>
internal sealed class DeclaredGroups(string column, string unit, ReadingGroup ranks, List<Notice> notices)
{
    private const int FewGroups = 5;

    /// <summary>Returns the <see cref="RowKeys.Units"/> of groups. Two groups whose hashes collide only stay on the same side.</summary>
    /// <param name="groups">The hash of each sample's group.</param>
    /// <param name="firstRow">The number of samples on earlier ranks.</param>
    public static int[] Number(ulong[] groups, int firstRow) =>
        [.. groups.Select((group, row) => group == CellKeys.Missing ? firstRow + row : (int)group | int.MinValue)];

    /// <summary>Notes the samples without a group.</summary>
    /// <exception cref="InvalidDataException">No sample has one.</exception>
    public void CheckMissing(ulong[] groups, string name)
    {
        long missing = ranks.Total(groups.AsSpan().Count(CellKeys.Missing));
        if (missing == ranks.Total(groups.Length)) throw new InvalidDataException($"--group-column '{column}' of {name} is empty");
        if (missing == 0) return;
        notices.Add(NoticeCode.MissingValues,
            $"{Plural.Count(missing, $"{unit} has", $"{unit}s have")} no '{column}', and each is a group of its own");
    }

    /// <summary>Returns the keys of samples whose duplicates the caller separates.</summary>
    public RowKeys CreateKeys(SampleKeys samples)
    {
        long[] starts = ranks.Starts(samples.Groups.Length);
        int[] units = Number(samples.Groups, (int)starts[ranks.Rank]);
        return new(samples.Labels, units, HasGroups: true) { Group = ranks, IsLarge = starts[^1] > TablePlan.SmallTableRows };
    }

    /// <summary>Holds out whole groups, with similar shares of the classes on both sides.</summary>
    /// <param name="keys">The keys of all samples.</param>
    /// <param name="holdOut">Has the share and the seed.</param>
    /// <param name="isScored">Whether the held-out samples give the reported score.</param>
    /// <exception cref="InvalidDataException">There are fewer than two groups.</exception>
    public RowRole[] Split(RowKeys keys, HoldOut holdOut, bool isScored)
    {
        RowRole[] roles = holdOut.Roles(keys);
        if (isScored) WarnIfFew(keys.Of(roles, RowRole.Validation), "the metrics are uncertain: raise --validation-split, or add groups");
        int untrained = keys.CountUntrainedClasses(roles);
        if (untrained == 0) return roles;
        notices.Add(NoticeCode.RareClass,
            $"all groups of {Plural.Count(untrained, "class")} are held out, so the model cannot learn "
            + $"{Plural.Choose(untrained, "it", "them")}: add groups");
        return roles;
    }

    /// <summary>Notes that the validation split ignores the groups. The test split never does.</summary>
    public void NoteRandomValidation() => notices.Add(NoticeCode.ScoreCaveat,
        $"the groups of '{column}' are too few or uneven to validate on whole ones, so random {unit}s choose the saved step");

    /// <summary>Warns if the held-out samples have few groups.</summary>
    /// <param name="heldOut">Their keys.</param>
    /// <param name="effect">The end of the warning.</param>
    public void WarnIfFew(RowKeys heldOut, string effect)
    {
        int groups = heldOut.CountUnits(upTo: FewGroups);
        if (groups == FewGroups) return;
        notices.Add(NoticeCode.FewHeldOut,
            $"only {Plural.Count(groups, "group")} of '{column}' {Plural.Choose(groups, "is", "are")} held out, so {effect}");
    }

    /// <summary>Returns whether the group of each test sample also occurs in the training data, and warns if any does.</summary>
    public bool[] FindOverlap(ulong[] trained, string trainedName, ulong[] tested, string testedName)
    {
        int[] trainedRows = ByKey.CountFrom(ranks, [.. tested, .. trained], tested.Length);
        bool[] seen = [.. tested.Select((group, row) => group != CellKeys.Missing && trainedRows[row] > 0)];
        ByKey.Count(ranks, [.. tested.Where((_, row) => seen[row])], out long shared);
        if (shared == 0) return seen;
        notices.Add(NoticeCode.GroupLeakage,
            $"{Plural.Count(shared, "group")} of '{column}' {Plural.Choose(shared, "is", "are")} in both {trainedName} "
            + $"and {testedName}, so the test metrics do not show how the model does on new groups");
        return seen;
    }

    /// <summary>Returns the same; null, with a note, if no test sample has a group.</summary>
    public bool[]? FindOverlap(SampleKeys tested, ulong[] trained, string trainedName)
    {
        long grouped = ranks.Total(tested.Groups.Count(static group => group != CellKeys.Missing));
        if (grouped > 0) return FindOverlap(trained, trainedName, tested.Groups, tested.Name);
        notices.Add(NoticeCode.ScoreCaveat, $"no {unit} of {tested.Name} has a '{column}', so an overlap of groups cannot be found");
        return null;
    }
}
