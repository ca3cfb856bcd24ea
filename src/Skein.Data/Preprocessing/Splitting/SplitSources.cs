namespace Skein.Data.Preprocessing.Splitting;

/// <summary>Files or samples by split. A held-out split is empty if there is none.</summary>
internal sealed record SplitSides<T>(T[] Training, T[] Validation, T[] Test)
{
    /// <summary>Returns the sides in which the validation split takes the place of an absent test split.</summary>
    public SplitSides<T> EnsureScored() => Test is [] ? new(Training, [], Test: Validation) : this;

    /// <summary>Returns all three sides, one after another.</summary>
    public T[] Join() => [.. Training, .. Validation, .. Test];
}

/// <summary>Chooses the files of each split, by their names and by <c>--test-data</c>. It opens none, and calls no other rank.</summary>
/// <remarks>
/// <para><c>--validation-split</c> replaces the validation files, except those of a table without a test split. A split without labels is
/// left out, with a note. If the images or the corpus of <c>--test-data</c> have splits of their own, only the test split is scored.
/// <c>skein evaluate</c> does the same for images.</para>
/// <para>If a federation's folder of tables has an entry named <c>train</c>, only the entries of the three splits are read. Under
/// differential privacy no round is chosen, so a validation split beside a test split is left out.</para>
/// </remarks>
/// <param name="RoleOf">Returns the split that a file's name stands for: null for none, or left out if it lies beside the splits.</param>
/// <param name="Describe">Names one or more files for a message, as a singular.</param>
/// <param name="Notify">Takes the findings.</param>
internal sealed record SplitSources<T>(Func<T, RowRole?> RoleOf, Func<T[], string> Describe, Action<Notice> Notify)
{
    /// <summary>Returns a text that is the same for all paths to a file; null keeps the files of the test data among the others.</summary>
    public Func<T, string>? PlaceOf { get; init; }

    /// <summary>Says why the files of a held-out split cannot be scored, or returns null.</summary>
    public Func<T[], string?> FindDefect { get; init; } = static _ => null;

    /// <summary>Sorts a job's files, and says what becomes of those that are not trained on.</summary>
    /// <param name="listed">The files of its data.</param>
    /// <param name="testData">Those of <c>--test-data</c>, or null. They are trained on only if nothing else would remain.</param>
    /// <param name="share">The value of <c>--validation-split</c>, which replaces validation files; or null.</param>
    public SplitSides<T> Choose(IReadOnlyList<T> listed, T[]? testData, double? share) =>
        Choose(listed, testData, findReplacement: _ => share is null ? null : "--validation-split");

    /// <summary>Sorts the files of a job in which another option may replace the validation files.</summary>
    /// <param name="listed">The files of its data.</param>
    /// <param name="testData">Those of <c>--test-data</c>, or null.</param>
    /// <param name="findReplacement">Takes whether the job has test files, and returns that option or null.</param>
    public SplitSides<T> Choose(IReadOnlyList<T> listed, T[]? testData, Func<bool, string?> findReplacement)
    {
        ILookup<RowRole?, T> parts = listed.ToLookup(RoleOf);
        if (parts.Count == 1) parts = listed.ToLookup(static _ => (RowRole?)RowRole.Training);
        HashSet<string> tested = PlaceOf is null ? [] : [.. (testData ?? []).Select(PlaceOf)];
        T[] training = [.. parts[RowRole.Training], .. parts[null]];
        if (Array.FindAll(training, IsTested) is [_, ..] shared && shared.Length < training.Length)
        {
            Notify.Invoke(NoticeCode.HeldOutRows, $"{Describe(shared)} is test data, and is not trained on");
            training = Array.FindAll(training, file => !IsTested(file));
        }

        Take(RowRole.LeftOut, "it lies beside the splits");
        T[] test = Take(RowRole.Test, testData is null ? null : "--test-data was given");
        bool hasTest = testData is not null || test is not [];
        T[] validation = Take(RowRole.Validation, findReplacement(hasTest) is { } option ? $"{option} was given" : null);
        if (test is not []) Notify(SplitNames.NotePurpose(Describe(test), isScored: true));
        if (validation is not []) Notify(SplitNames.NotePurpose(Describe(validation), isScored: !hasTest));
        return new(training, validation, testData ?? test);

        bool IsTested(T file) => tested.Count > 0 && tested.Contains(PlaceOf!(file));

        T[] Take(RowRole role, string? objection)
        {
            T[] files = [.. parts[role].Where(file => !IsTested(file))];
            if (files is [] || (objection ?? FindDefect(files)) is not { } reason) return files;
            Notify(SplitNames.NoteUnused(Describe(files), reason));
            return [];
        }
    }

    /// <summary>Returns the files to score of data that may have splits: its test split, else its validation split, else all.</summary>
    public T[] ChooseScored(IReadOnlyList<T> listed)
    {
        ILookup<RowRole?, T> parts = listed.ToLookup(RoleOf);
        T[][] candidates = [[.. parts[RowRole.Test]], [.. parts[RowRole.Validation]]];
        T[]? chosen = Array.Find(candidates, files => files is not [] && FindDefect(files) is null);
        if (chosen is null || parts.Count == 1) return [.. listed];
        Notify.Invoke(NoticeCode.UnusedRows, $"of several splits, only {Describe(chosen)} is scored");
        return chosen;
    }
}
