namespace Skein.Data.Preprocessing.Splitting;

/// <summary>
/// Gives each image, example or passage of text its role, so that no copy, view or declared group is on two sides. The roles depend only
/// on the keys and the request. <see cref="TableSplitter"/> adds times and folds to the same draw, <see cref="HoldOut.Roles"/>.
/// </summary>
internal sealed class Splitter
{
    // A few large units could otherwise make a split many times too large, or leave it nearly empty.
    private const int MaxDeviation = 3;
    private const int MaxStrata = 32, HeldOutUnitsPerStratum = 2;

    private readonly SampleKeys samples;
    private readonly SampleUnits units;
    private readonly SplitRequest request;

    // All samples start as training samples.
    private readonly RowRole[] roles;
    private bool dividesCopies;

    private Splitter(SampleKeys samples, SampleUnits units, SplitRequest request)
    {
        this.samples = samples;
        this.units = units;
        this.request = request;
        roles = new RowRole[samples.Count];
    }

    private ReadingGroup Ranks => request.Ranks;

    /// <summary>Returns the role of each of this rank's samples. Collective.</summary>
    /// <param name="samples">The samples of the training files.</param>
    /// <param name="shares">How many of them to hold out.</param>
    /// <param name="request">The options.</param>
    /// <param name="validation">The samples of validation files that give no score, whose copies are left out; or null.</param>
    /// <exception cref="InvalidDataException">Groups are declared, but there are fewer than two.</exception>
    public static RowRole[] Assign(SampleKeys samples, HeldOutShares shares, SplitRequest request, SampleKeys? validation = null)
    {
        request.Groups?.CheckMissing(samples.Groups, samples.Name);
        var units = SampleUnits.Find(samples, request);
        var splitter = new Splitter(samples, units, request);
        if (validation is not null) LeaveOutCopies(samples, splitter.roles, validation, request.Ranks);
        if (shares.Test is { } tested) splitter.SetAside(RowRole.Test, HoldOut.Of(tested, request.Seed));
        if (shares.Validation is { } validated) splitter.SetAside(RowRole.Validation, HoldOut.Of(validated, request.Seed));
        splitter.NoteCopies(hasDrawn: shares != default);
        return splitter.roles;
    }

    /// <summary>Returns whether the number of held-out samples is close enough to the planned one.</summary>
    public static bool IsNearPlan(long chosen, double planned) => chosen * MaxDeviation >= planned && chosen <= planned * MaxDeviation;

    /// <summary>Leaves out the training samples that are copies of held-out ones, unless most are. Collective.</summary>
    public static void LeaveOutCopies(SampleKeys samples, RowRole[] roles, SampleKeys heldOut, ReadingGroup ranks)
    {
        bool[] areCopies = SplitAudit.FindCopies(samples.Contents, heldOut.Contents, ranks);
        int[] copies = [.. Enumerable.Range(0, roles.Length).Where(at => areCopies[at] && roles[at] == RowRole.Training)];
        long copied = ranks.Total(copies.Length);
        long trained = ranks.Total(RowKeys.CountOf(roles, RowRole.Training));
        if (2 * copied > trained) return;
        foreach (int at in copies) roles[at] = RowRole.LeftOut;
    }

    private void SetAside(RowRole role, HoldOut holdOut)
    {
        RowRole[] drawn = DrawGroups(role, holdOut) ?? DrawRelated(role, holdOut);
        int next = 0;
        foreach (ref RowRole own in roles.AsSpan())
        {
            if (own == RowRole.Training && drawn[next++] == RowRole.Validation) own = role;
        }

        if (!units.JoinsCopies) LeaveOutCopies(samples, roles, samples.Select(roles, role), Ranks);
    }

    private RowRole[]? DrawGroups(RowRole role, HoldOut holdOut)
    {
        if (units.Grouped?.Of(roles, RowRole.Training) is not { } keys) return null;
        if (role == RowRole.Test) return request.Groups!.Split(keys, holdOut, isScored: true);
        if (TryDraw(keys, role, holdOut) is { } drawn) return drawn;
        request.Groups!.NoteRandomValidation();
        return null;
    }

    private RowRole[] DrawRelated(RowRole role, HoldOut holdOut)
    {
        RowKeys keys = units.Related.Of(roles, RowRole.Training);
        if (keys.Units is null) return holdOut.Roles(keys);
        if (TryDraw(request.IsCorpus ? StratifyByOrder(keys, holdOut) : keys, role, holdOut) is { } drawn) return drawn;

        // Too few samples differ. The audit then warns of the score.
        dividesCopies = true;
        return holdOut.Roles(keys with { Units = null });
    }

    /// <summary>Holds out whole units; returns null if that leaves too little to train on.</summary>
    private RowRole[]? TryDraw(RowKeys keys, RowRole role, HoldOut holdOut)
    {
        if (keys.CountUnits(upTo: 2) < 2) return null;
        RowRole[] drawn = holdOut.Roles(keys);
        if (!request.IsCorpus) return keys.CountUntrainedClasses(drawn) == 0 ? drawn : null;

        long all = Ranks.Total(keys.Count);
        long heldOut = Ranks.Total(RowKeys.CountOf(drawn, RowRole.Validation));
        bool isAffordable = role == RowRole.Test && 2 * heldOut < all;
        return isAffordable || IsNearPlan(heldOut, Math.Max(1, holdOut.Share * all)) ? drawn : null;
    }

    // Independent samples need no strata, because their draw is evenly spaced.
    private RowKeys StratifyByOrder(RowKeys keys, HoldOut holdOut)
    {
        long[] starts = Ranks.Starts(keys.Count);
        double heldOutUnits = (starts[^1] - units.Copies) * holdOut.Share;
        long strata = Math.Clamp((long)(heldOutUnits / HeldOutUnitsPerStratum), 1, MaxStrata);
        var labels = new short[keys.Count];
        for (int at = 0; at < labels.Length; at++) labels[at] = (short)((starts[Ranks.Rank] + at) * strata / starts[^1]);
        return keys with { Labels = labels };
    }

    private void NoteCopies(bool hasDrawn)
    {
        long leftOut = Ranks.Total(RowKeys.CountOf(roles, RowRole.LeftOut));
        if (leftOut > 0)
        {
            request.Notices.Add(NoticeCode.Duplicates,
                $"{Plural.Count(leftOut, request.Unit)} of {samples.Name} {Plural.Choose(leftOut, "duplicates", "duplicate")} a held-out "
                + $"one, and {Plural.Choose(leftOut, "is", "are")} not trained on");
        }

        if (!hasDrawn || units.Copies == 0 || !units.JoinsCopies || dividesCopies) return;
        string verb = samples.HasPartialContents ? "may duplicate" : Plural.Choose(units.Copies, "duplicates", "duplicate");
        request.Notices.Add(NoticeCode.Duplicates,
            $"{Plural.Count(units.Copies, request.Unit)} of {samples.Name} {verb} another; copies stay on one side of the split");
    }
}
