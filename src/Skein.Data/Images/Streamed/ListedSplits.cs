namespace Skein.Data.Images.Streamed;

/// <summary>The files of a streamed set by split.</summary>
/// <param name="Training">The files to train on.</param>
/// <param name="Validation">The validation files, which may be none.</param>
/// <param name="Test">The test files, which may be none.</param>
internal sealed record ListedSplits(ListedSplit Training, ListedSplit Validation, ListedSplit Test)
{
    /// <summary>The path of the training images.</summary>
    public string Name => Training.Groups[0].Example.SplitFolder ?? Training.Listing.Path;

    /// <summary>Lists a job's files; returns null if they are too few to stream, or do not form such splits.</summary>
    /// <exception cref="FileNotFoundException">A path does not exist.</exception>
    public static ListedSplits? Open(string path, ImageTask task, StreamedSize size, List<Notice> notices)
    {
        if (ImageListing.Open(path, size, task.Rules, notices.Add) is not { } listing || !listing.Reaches(size)) return null;
        ImageListing? other = task.TestData is null ? listing : ImageListing.Open(task.TestData, size, task.Rules, notices.Add);
        if (other is null) return null;
        RowRole?[]? tested = task.TestData is null ? null : CreateSources(other, notices).ChooseScored(ListSplits(other));
        SplitSides<RowRole?> sides = CreateSources(listing, notices).Choose(ListSplits(listing), tested, task.ValidationSplit);
        return sides.Training is [] ? null : new(new(listing, sides.Training), new(listing, sides.Validation), new(other, sides.Test));
    }

    /// <inheritdoc cref="ImageListing.Compare"/>
    public void Compare(ReadingGroup group)
    {
        Training.Listing.Compare(group);
        if (Test.Listing != Training.Listing) Test.Listing.Compare(group);
    }

    private static RowRole?[] ListSplits(ImageListing listing) =>
        [.. listing.Groups.Select(static group => group.Example.Split).Distinct()];

    // No rank holds the names of all files, so each source is a whole split.
    private static SplitSources<RowRole?> CreateSources(ImageListing listing, List<Notice> notices)
    {
        return new(static split => split, splits => new ListedSplit(listing, splits).Describe(), notices.Add)
        {
            FindDefect = splits => listing.FindGroups(splits).Any(static one => MayBeLabeled(one.Example)) ? null : ImageSplits.Unlabeled,
        };

        static bool MayBeLabeled(ImageEntry file) => file.Label is not null || TarShard.IsShard(file.File);
    }
}

/// <summary>The files of a listing that have one of some <see cref="ImageEntry.Split"/> values.</summary>
internal sealed record ListedSplit(ImageListing Listing, RowRole?[] Roles)
{
    public (ImageEntry Example, long Files)[] Groups => Listing.FindGroups(Roles);

    public ImagePart[] Deal(ReadingGroup owners) => Listing.Deal(Roles, owners);

    public string Describe() => SplitNames.Describe(Groups[0].Example.Path, Groups.Sum(static group => group.Files), "file");

    /// <summary>Replaces the note of its purpose, once its content has shown that it cannot be scored.</summary>
    public void Withdraw(string reason, List<Notice> notices)
    {
        if (Groups is []) return;
        notices.Remove(SplitNames.NotePurpose(Describe(), isScored: true));
        notices.Remove(SplitNames.NotePurpose(Describe(), isScored: false));
        notices.Add(SplitNames.NoteUnused(Describe(), reason));
    }
}
