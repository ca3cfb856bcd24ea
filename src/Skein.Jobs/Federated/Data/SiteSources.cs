using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Preprocessing;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>Reads the files of a site or a simulation. Its images are listed by the code of <c>skein train</c>.</summary>
/// <param name="Task">The federation.</param>
/// <param name="Files">The entries named <c>train</c> and <c>test</c>, or else the paths themselves.</param>
/// <param name="Options">How to read them.</param>
/// <param name="Rules">The rules of this party's split.</param>
internal sealed record SiteSources(SchemaFederation Task, OwnFiles Files, TableOptions Options, DataRuleSet Rules)
{
    /// <inheritdoc cref="PartyFile.SourceColumn"/>
    public string? SourceColumn { get; init; }

    /// <summary>The value of <c>--validation-split</c>, or null.</summary>
    public double? Share { get; init; }

    private (string Data, string? Test) Named => Files.Named ?? (Files.Train, Files.Test);

    /// <summary>Returns the samples by the splits that their files name. Nothing is drawn.</summary>
    /// <exception cref="UsageException">The data is bad.</exception>
    public SiteSplit Read(ColumnRoles? roles)
    {
        SplitSides<ImageEntry>? images = Task.Schema.Image is null ? null : Usage.OfData(() => ListImages(roles?.Group));
        if (images is null || !Rules.SharesHoldOut)
        {
            foreach (Notice notice in Files.NoteNamedSplits()) NoticeLog.Raise(notice);
        }

        ImageEntry[]? fitted = images is null ? null : [.. images.Training, .. images.Validation];
        PartySamples own = Task.Read(Files.Train, Options, SourceColumn, roles, images: fitted);
        bool hasTest = images is null ? Files.Test is not null : images.Test is not [];
        if (!hasTest) return new(new(own), Validation: null, Test: null);

        // Test data need have only the schema's columns.
        ColumnRoles withheld = new ColumnRoles(Task.Schema.Target.Name) { Group = roles?.Group }.Ignore(own.Rows?.Withheld ?? []);
        PartySamples test = Task.Read(Files.Test ?? Named.Data, Options, roles: withheld, training: own, images: images?.Test);
        HashSet<ImageEntry?> named = [.. images?.Validation ?? []];
        ILookup<bool, int> isNamed = own.All.ToLookup(row => named.Contains(own.Images?[row].Entry));
        return new(new(own, [.. isNamed[false]]), isNamed[true].Any() ? new(own, [.. isNamed[true]]) : null, new(test));
    }

    private SplitSides<ImageEntry> ListImages(string? groupColumn)
    {
        if (!Rules.SharesHoldOut) return ReleasedSiteSplit.ListImages(Files, groupColumn);
        List<Notice> notices = [];
        var task = new ImageTask { TestData = Named.Test, ValidationSplit = Share, GroupColumn = groupColumn, Rules = Rules };
        var splits = new ImageSplits(Named.Data, task, notices);
        notices.ForEach(NoticeLog.Raise);
        return splits.Test is [] ? new(splits.Training, [], Test: splits.Validation) : new(splits.Training, splits.Validation, splits.Test);
    }
}
