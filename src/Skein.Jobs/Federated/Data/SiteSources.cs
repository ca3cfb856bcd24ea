using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Images.Cases;
using Skein.Data.Migrations;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Tables;
using Skein.Jobs.Migrations;
using Skein.Preprocessing.Csv;

namespace Skein.Jobs.Federated.Data;

/// <summary>Reads the files of a site or a simulation. They are sorted into splits by the code of <c>skein train</c>.</summary>
/// <param name="Task">The federation.</param>
/// <param name="Files">The entries named <c>train</c> and <c>test</c>, or else the paths themselves.</param>
/// <param name="Options">How to read them.</param>
/// <param name="Rules">The rules of this party's split.</param>
internal sealed record SiteSources(SchemaFederation Task, OwnFiles Files, TableOptions Options, DataRuleSet Rules)
{
    /// <inheritdoc cref="PartyFile.SourceColumn"/>
    public string? SourceColumn { get; init; }

    /// <summary>The column that names the clients of separate test rows, if they have it; null to read none.</summary>
    public string? TestSourceColumn { get; init; }

    /// <summary>The value of <c>--validation-split</c>, or null.</summary>
    public double? Share { get; init; }

    /// <summary>The circumstance in which validation files have no use, such as <c>under differential privacy</c>; or null.</summary>
    public string? WithoutRounds { get; init; }

    /// <summary>Whether the validation files give the score if there are no test files.</summary>
    public bool MayScoreValidation { get; init; } = true;

    private (string Data, string? Test) Named => Files.Named ?? (Files.Train, Files.Test);

    /// <summary>Returns the samples by the splits that their files name. Nothing is drawn.</summary>
    /// <exception cref="UsageException">The data is bad.</exception>
    public SiteSplit Read(ColumnRoles? roles)
    {
        var training = new PartyFile(Files.Train, Options, SourceColumn, NoticeLog.Raise) { Roles = roles };
        if (Task.ListImages is not null) return ReadListed(training);
        return Task.Schema.Image is null ? ReadTables(training) : ReadImages(training);
    }

    /// <summary>Returns the <see cref="PartyListing.FindUnit"/> of a party's images. It decodes none.</summary>
    /// <exception cref="UsageException">The data is bad.</exception>
    public string? FindUnit()
    {
        if (Task.ListImages is not null) return List(groupColumn: null, notices: []).FindUnit();
        RefuseLabelTable();
        IReadOnlyList<ImageEntry> listed = Usage.OfData(() => ImageSet.Open(Files.Train, groupColumn: null, Rules));
        listed = ImageSplits.RemoveSources(listed, notify: static _ => { });
        ImageEntry[] training = [.. listed.Where(static image => image.Split is null or RowRole.Training)];
        if (Rules.LeavesOutScouts) training = ArchiveExport.RemoveExtras(training, notify: null);
        return ImageGroups.AssignPatients(training, column: null, notify: static _ => { });
    }

    /// <summary>Returns the data of a simulation that trains nothing: the test split, else the validation split, else all.</summary>
    /// <exception cref="UsageException">The data is bad.</exception>
    public PartyFile ChooseScored(ColumnRoles roles)
    {
        var file = new PartyFile(Files.Test ?? Files.Train, Options, SourceColumn, NoticeLog.Raise) { Roles = roles };
        if (!Rules.SharesHoldOut || Named.Test is not null) return file;

        // The reader of images chooses among their splits.
        if (Task.Schema.Image is not null) return file with { Path = Named.Data };
        SplitSides<DataFile> files = Usage.OfData(ListTables);
        return files.Test is []
            ? file with { Path = Files.Train, Files = files.Training }
            : file with { Path = SplitFiles.NameOf(files.Test), Files = files.Test };
    }

    private SiteSplit ReadTables(PartyFile training)
    {
        if (!Rules.SharesHoldOut)
        {
            foreach (Notice notice in Files.NoteNamedSplits()) NoticeLog.Raise(notice);
            PartySamples all = Task.Read(training);
            return new(new(all), Validation: null, Files.Test is null ? null : ReadTest(training with { Path = Files.Test }, all));
        }

        SplitSides<DataFile> files = Usage.OfData(ListTables);
        PartySamples own = Task.Read(training with { Files = files.Training, ValidationFiles = files.Validation });
        if (files.Test is []) return new(new(own), Validation: null, Test: null);

        // Opening the path of --test-data also notes the files that it ignores.
        PartyFile test = Named.Test is { } path
            ? training with { Path = path }
            : training with { Path = SplitFiles.NameOf(files.Test), Files = files.Test };
        return Separate(own, row => row >= own.Rows!.FirstValidation, ReadTest(test, own));
    }

    private SiteSplit ReadImages(PartyFile training)
    {
        RefuseLabelTable();
        if (Options.IsolatesRows) Usage.Refusing(Usage.IsBadDataOrArgument, CheckListing);
        SplitSides<ImageEntry> images = Usage.OfData(() => ListImages(training.Roles?.Group));
        if (!Rules.SharesHoldOut)
        {
            foreach (Notice notice in Files.NoteNamedSplits()) NoticeLog.Raise(notice);
        }

        return ReadSides(images, training, Task.Read);

        void CheckListing() => PrivateImages.CheckListing(ImageSet.Open(Named.Data, groupColumn: null, Rules));
    }

    private void RefuseLabelTable()
    {
        foreach (string? path in (string?[])[Named.Data, Named.Test])
        {
            if (path is null || !ImageTable.IsOne(path)) continue;
            throw new UsageException(
                $"{path} is not a folder or shard of images, and a federation reads no table of images or cases: put each image or "
                + "patient into a folder that is named after its class");
        }
    }

    private SiteSplit ReadListed(PartyFile training)
    {
        // One file's name can change which others count as masks, and their images would then be skipped.
        if (Options is { IsolatesRows: true, SkipBadRows: true } && Task.Schema.Masks is not null)
        {
            throw new UsageException($"--skip-bad-rows cannot be used with masks, because {RowIsolation.Reason}: remove the bad files");
        }

        List<Notice> notices = [];
        PartyListing listing = List(training.Roles?.Group, notices);
        return ReadSides(Settle(listing.Sides, notices), training, file => Usage.OfData(() => listing.Read(file)));
    }

    private PartyListing List(string? groupColumn, List<Notice> notices)
    {
        ImageTask task = PlanImages(groupColumn);
        return Usage.Refusing(Usage.IsBadDataOrArgument, () => Task.ListImages!(Named.Data, task, notices));
    }

    private ImageTask PlanImages(string? groupColumn) => new()
    {
        TestData = Named.Test,
        ValidationSplit = Share,
        GroupColumn = groupColumn,
        SkipBadImages = Options.SkipBadRows,
        IsolatesImages = Options.IsolatesRows,
        Rules = Rules,
    };

    private SiteSplit ReadSides(SplitSides<ImageEntry> images, PartyFile training, Func<PartyFile, PartySamples> read)
    {
        PartySamples own = read(training with { Images = [.. images.Training, .. images.Validation] });
        if (Options.IsolatesRows && training.Roles?.Group is null)
        {
            Usage.Refusing(Usage.IsBadDataOrArgument, () => PrivateImages.CheckUnit(own, Files.Train));
        }

        if (images.Test is []) return new(new(own), Validation: null, Test: null);
        HashSet<ImageEntry> validation = [.. images.Validation];
        PartyFile test = training with { Path = Files.Test ?? Named.Data, Images = images.Test, Training = own };
        return Separate(own, row => validation.Contains(own.Images![row].Entry), new(read(test)));
    }

    private static SiteSplit Separate(PartySamples own, Func<int, bool> isValidation, Selection test)
    {
        ILookup<bool, int> rows = own.All.ToLookup(isValidation);
        return new(new(own, [.. rows[false]]), rows[true].Any() ? new(own, [.. rows[true]]) : null, test);
    }

    // Test data need have only the schema's columns.
    private Selection ReadTest(PartyFile file, PartySamples own)
    {
        ColumnRoles withheld = new ColumnRoles(Task.Schema.Target.Name) { Group = file.Roles?.Group }.Ignore(own.Rows?.Withheld ?? []);
        return new(Task.Read(file with { SourceColumn = TestSourceColumn, Roles = withheld, Training = own }));
    }

    private SplitSides<DataFile> ListTables()
    {
        List<Notice> notices = [];
        DataFile[] listed = Files.ListTableFiles(notices);
        DataFile[]? testData = Named.Test is null ? null : [.. LocalFiles.Find(Named.Test, [])];
        var plan = new TablePlan(new(Task.Schema.Target.Name)) { ValidationSplit = Share, Refit = Task.Refits };
        return Settle(SplitFiles.Choose(listed, testData, plan, Open, notices), notices);

        Table Open(DataFile[] files) => Table.FromFiles(SplitFiles.NameOf(files), files, Task.Schema.Follow(Options));
    }

    private SplitSides<ImageEntry> ListImages(string? groupColumn)
    {
        if (!Rules.SharesHoldOut) return ReleasedSiteSplit.ListImages(Files, PlanImages(groupColumn));
        List<Notice> notices = [];
        var splits = new ImageSplits(Named.Data, PlanImages(groupColumn), notices);
        splits.RemoveExtras(PlanImages(groupColumn), notices.Add);
        return Settle(new SplitSides<ImageEntry>(splits.Training, splits.Validation, splits.Test), notices);
    }

    /// <summary>Raises the notices of a choice, and returns its sides without a validation split that has no use.</summary>
    private SplitSides<T> Settle<T>(SplitSides<T> chosen, List<Notice> notices)
    {
        notices.ForEach(NoticeLog.Raise);
        SplitSides<T> sides = MayScoreValidation ? chosen.EnsureScored() : chosen;
        if (sides.Validation is [] || WithoutRounds is null) return sides;
        NoticeLog.Raise(SplitNames.NoteUnused(ImageKeys.ValidationName, $"no round is chosen {WithoutRounds}"));
        return sides with { Validation = [] };
    }
}
