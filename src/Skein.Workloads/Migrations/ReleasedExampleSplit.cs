using Skein.Workloads.FineTuning;

namespace Skein.Workloads.Migrations;

/// <summary>The split of a fine-tune's examples up to data rules 5, which draws first and moves the copies afterwards.</summary>
internal sealed class ReleasedExampleSplit(SampleKeys examples, SplitRequest request)
{
    private readonly RowRole[] roles = new RowRole[examples.Count];

    private ReadingGroup Ranks => request.Ranks;

    /// <summary>Returns the role of each of this rank's examples. Collective.</summary>
    public RowRole[] Assign(HeldOutShares shares)
    {
        request.Groups?.CheckMissing(examples.Groups, examples.Name);
        if (shares.Test is { } tested) SetAside(RowRole.Test, HoldOut.Of(tested, request.Seed));
        bool validates = Count(RowRole.Training) >= ExampleShare.FewestToValidate;
        if (shares.Validation is { } validated && validates) SetAside(RowRole.Validation, HoldOut.Of(validated, request.Seed));
        long leftOut = Count(RowRole.LeftOut);
        if (leftOut == 0) return roles;
        request.Notices.Add(NoticeCode.Duplicates,
            $"{Plural.Count(leftOut, "example repeats", "examples repeat")} a held-out one of another group, and "
            + $"{Plural.Choose(leftOut, "is", "are")} not trained on");
        return roles;
    }

    private long Count(RowRole role) => Ranks.Total(RowKeys.CountOf(roles, role));

    private void SetAside(RowRole role, HoldOut holdOut)
    {
        SampleKeys rest = examples.Select(roles, RowRole.Training);
        RowRole[]? wholeGroups = DrawGroups(rest, role, holdOut);
        RowRole[] drawn = wholeGroups ?? Draw(rest, holdOut);
        foreach ((int at, int row) in RowKeys.FindRows(roles, RowRole.Training, RowRole.Training).Index())
        {
            if (drawn[at] == RowRole.Validation) roles[row] = role;
        }

        if (wholeGroups is not null) Splitter.LeaveOutCopies(examples, roles, examples.Select(roles, role), Ranks);
    }

    private RowRole[]? DrawGroups(SampleKeys rest, RowRole role, HoldOut holdOut)
    {
        if (request.Groups is not { } groups) return null;
        RowKeys keys = groups.CreateKeys(rest);
        if (role == RowRole.Test) return groups.Split(keys, holdOut, isScored: true);
        if (keys.CountUnits(upTo: 2) == 2)
        {
            RowRole[] drawn = holdOut.Roles(keys);
            long chosen = Ranks.Total(RowKeys.CountOf(drawn, RowRole.Validation));
            long all = Ranks.Total(rest.Count);
            if (Splitter.IsNearPlan(chosen, holdOut.Share * all)) return drawn;
        }

        groups.NoteRandomValidation();
        return null;
    }

    // Each copy follows the first one, unless too few examples differ for that.
    private RowRole[] Draw(SampleKeys rest, HoldOut holdOut)
    {
        RowRole[] drawn = holdOut.Roles(new(rest.Labels) { Group = Ranks });
        if (!request.Rules.ValidatesFineTunes) return drawn;
        long[] starts = Ranks.Starts(rest.Count);
        int[] firstRows = ByKey.First(Ranks, rest.Contents);
        int[] votes = [.. firstRows.Select((first, at) => first == starts[Ranks.Rank] + at && drawn[at] == RowRole.Validation ? 1 : 0)];
        ByKey.Sum(Ranks, rest.Contents, votes);
        long planned = Ranks.Total(RowKeys.CountOf(drawn, RowRole.Validation));
        long chosen = Ranks.Total(votes.Count(static vote => vote > 0));
        bool isUsable = Splitter.IsNearPlan(chosen, planned) && chosen < starts[^1];
        return isUsable ? Array.ConvertAll(votes, static vote => vote > 0 ? RowRole.Validation : RowRole.Training) : drawn;
    }
}
