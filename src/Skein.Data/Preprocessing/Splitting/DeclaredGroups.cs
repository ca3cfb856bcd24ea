namespace Skein.Data.Preprocessing;

/// <summary>This rank's consecutive samples of one split, with their groups.</summary>
/// <param name="Name">Names the split in messages.</param>
/// <param name="Labels">Each sample's class; 0 if there are no classes.</param>
/// <param name="Groups">The hash of each sample's group, or <see cref="CellKeys.Missing"/>.</param>
internal sealed record GroupedSamples(string Name, short[] Labels, ulong[] Groups)
{
    /// <summary>Returns the label of a class. Classes beyond the range share one, and are only balanced together.</summary>
    public static short ToLabel(int index) => (short)(index % short.MaxValue);
}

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
    public RowKeys CreateKeys(GroupedSamples samples)
    {
        long[] starts = ranks.Starts(samples.Groups.Length);
        int[] units = Number(samples.Groups, (int)starts[ranks.Rank]);
        return new(samples.Labels, units, HasGroups: true) { Group = ranks, IsLarge = starts[^1] > TablePlan.SmallTableRows };
    }

    /// <summary>Holds out whole groups, with similar shares of the classes on both sides.</summary>
    /// <param name="samples">All samples.</param>
    /// <param name="holdOut">Has the share and the seed.</param>
    /// <param name="isScored">Whether the held-out samples give the reported score.</param>
    /// <exception cref="InvalidDataException">There are fewer than two groups.</exception>
    public RowRole[] Split(GroupedSamples samples, HoldOut holdOut, bool isScored)
    {
        CheckMissing(samples.Groups, samples.Name);
        RowKeys keys = CreateKeys(samples);
        RowRole[] roles = holdOut.Roles(keys);
        if (isScored) WarnIfFew(keys.Of(roles, RowRole.Validation), "the metrics are uncertain: raise --validation-split, or add groups");
        long[] trained = keys.Of(roles, RowRole.Training).ClassRows();
        int untrained = keys.ClassRows().Where((rows, label) => rows > 0 && trained.ElementAtOrDefault(label) == 0).Count();
        if (untrained == 0) return roles;
        notices.Add(NoticeCode.RareClass,
            $"all groups of {Plural.Count(untrained, "class")} are held out, so the model cannot learn "
            + $"{Plural.Choose(untrained, "it", "them")}: add groups");
        return roles;
    }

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

    /// <summary>Returns the keys of the scored samples, with their overlap with the samples that have shaped the model.</summary>
    public RowKeys CreateTestKeys(GroupedSamples tested, ulong[] trained, string trainedName)
    {
        if (ranks.Total(tested.Groups.Count(static group => group != CellKeys.Missing)) == 0)
        {
            notices.Add(NoticeCode.ScoreCaveat, $"no {unit} of {tested.Name} has a '{column}', so an overlap of groups cannot be found");
            return new(tested.Labels) { Group = ranks };
        }

        bool[] seen = FindOverlap(trained, trainedName, tested.Groups, tested.Name);
        return CreateKeys(tested) with { Seen = TestOverlap.KeepPartial(seen, ranks) };
    }

    /// <summary>Returns the keys of finished splits, and warns if the scored one shares groups with the others.</summary>
    /// <param name="training">The training samples.</param>
    /// <param name="validation">The validation samples.</param>
    /// <param name="test">The test samples; null if the validation samples are scored.</param>
    public SplitKeys CreateSplitKeys(GroupedSamples training, GroupedSamples validation, GroupedSamples? test)
    {
        ulong[] trained = test is null ? training.Groups : [.. training.Groups, .. validation.Groups];
        RowKeys[] keys = [CreateKeys(training), CreateKeys(validation), CreateTestKeys(test ?? validation, trained, training.Name)];
        return new(role => keys[(int)role]);
    }
}
