using Skein.Data;
using Skein.Data.Tables.Records;
using Skein.Data.Tables.Shares;
using Skein.Jobs.Migrations;

namespace Skein.Jobs.Records.Mapping;

/// <summary>The work of one generation of a map.</summary>
/// <param name="Input">The opened input.</param>
/// <param name="Manifest">The manifest to store.</param>
/// <param name="Stored">The manifest that the folder had; null if it had no parts.</param>
/// <param name="Kept">The finished parts that are still valid.</param>
/// <param name="Change">How the input differs from that of the stored manifest; null if it does not.</param>
internal sealed record MapPlan(
    MapInput Input, MapManifest Manifest, MapManifest? Stored, Dictionary<MapPart, PartReceipt> Kept, string? Change)
{
    /// <summary>The folder that gets the parts: the output, or its <see cref="MapFolder.Staging"/>.</summary>
    public required MapFolder Target { get; init; }

    /// <summary>The manifest that the <see cref="Target"/> had; null if it had no parts.</summary>
    public MapManifest? Continued { get; init; }

    /// <summary>The kept parts that need no conversion to new types either.</summary>
    public Dictionary<MapPart, PartReceipt> Finished { get; } =
        Kept.Where(part => part.Value.TypeRevision == Manifest.TypeRevision).ToDictionary();
}

/// <summary>Decides which parts of a folder are kept, and which are mapped. It changes no file.</summary>
internal sealed class MapPlanner(MapFolder folder, IRecordFunction function, MapOptions options, ReadingGroup ranks)
{
    /// <summary>Plans the map of a table. Collective.</summary>
    /// <param name="table">The input.</param>
    /// <param name="mayRecut">Whether missing parts may be cut anew for more workers. A lost rank may still write its part.</param>
    /// <param name="keepsFinished">Whether the parts of a finished output may be kept, and not only those of an unfinished one.</param>
    /// <param name="token">Stops all ranks.</param>
    public MapPlan Plan(Table table, bool mayRecut, bool keepsFinished, CancellationToken token)
    {
        MappedFile[] files = ranks.Collect(ranks.ShareOf(table.StoredFiles).Select(file => MappedFile.Read(file, token)), token);
        var wanted = new MapManifest(files, MapManifest.Describe(options.Reading), function.Signature);
        MapManifest? stored = ranks.RunOnFirst(() => folder.ReadManifest(wanted));
        bool startsOver = stored is not null && !keepsFinished && ranks.RunOnFirst(folder.IsFinished);
        MapFolder target = startsOver ? folder.Staging : folder;
        MapManifest? continued = startsOver ? ranks.RunOnFirst(() => target.ReadManifest(wanted)) : stored;
        FileIndex?[] known = stored?.Reading == wanted.Reading ? stored.FindIndexes(files) : new FileIndex?[files.Length];
        var input = MapInput.Open(table, known, ChooseColumns, ranks, token);
        int workers = int.CreateSaturating(ranks.Total(options.Workers));
        string place = LocalPath.HidePasswords(new FileListing(table.Name).Place);
        wanted = wanted with { Indexes = input.Indexes, Workers = workers, Place = place };
        wanted = wanted with { ExactTypes = continued?.ExactTypes ?? true, ExactValues = continued?.ExactValues ?? true };
        wanted = wanted with { KeptTypes = function.KeptTypes };
        if (startsOver) RefuseOtherTable(folder, ByteCutMap.Upgrade(stored!, wanted), wanted);
        if (continued is null)
        {
            return new(input, wanted with { Parts = new PartCuts(wanted).Fill([]) }, stored, [], null) { Target = target };
        }

        string? retyped = KeptColumns.FindChange(continued.KeptTypes, wanted.KeptTypes, function.Outputs);
        if (retyped is not null) throw target.RefuseEarlier(retyped);
        MapManifest earlier = ByteCutMap.Upgrade(continued, wanted);
        Dictionary<string, PartReceipt> receipts = ranks.RunOnFirst(() => target.ReadReceipts(earlier.Parts));
        RefuseOtherBuild(target, receipts.Values);
        string? change = wanted.FindChange(earlier);
        MapPart[] kept = change is null
            ? Array.FindAll(earlier.Parts, part => receipts.ContainsKey(part.Name))
            : new PartSearch(earlier, wanted, input, options.Reading).FindUnchanged(receipts, ranks, token);
        bool losesMost = 2 * kept.Sum(part => receipts[part.Name].Rows) <= receipts.Values.Sum(static receipt => receipt.Rows);
        if (losesMost) RefuseOtherTable(target, earlier, wanted);

        int revision = earlier.TypeRevision + (earlier.KeptTypes.SequenceEqual(wanted.KeptTypes) ? 0 : 1);
        MapManifest manifest = wanted with { Parts = earlier.Parts, Workers = earlier.Workers, TypeRevision = revision };
        if (change is not null || (mayRecut && workers > earlier.Workers))
        {
            manifest = manifest with { Parts = new PartCuts(wanted).Fill(kept), Workers = workers };
        }

        return new(input, manifest, stored, kept.ToDictionary(static part => part, part => receipts[part.Name]), change)
        {
            Target = target,
            Continued = continued,
        };

        IReadOnlyList<ColumnSpec> ChooseColumns(Table share)
        {
            function.Bind(share, continued, token);
            return function.Inputs;
        }
    }

    private void RefuseOtherBuild(MapFolder target, IEnumerable<PartReceipt> receipts)
    {
        ranks.Together(() =>
        {
            if (ranks.Rank > 0 || options.AllowChangedProgram || receipts.All(receipt => receipt.Build == function.Build)) return;
            throw new InvalidDataException(
                $"{target.Name} has parts from another build of the program, whose function may differ: delete the folder, or set "
                + $"{nameof(options.AllowChangedProgram)} to keep them");
        });
    }

    // A mistyped output must not delete the work of another map.
    private void RefuseOtherTable(MapFolder target, MapManifest earlier, MapManifest wanted) => ranks.Together(() =>
    {
        // Other hosts may have the input at another path.
        if (ranks.Rank > 0 || wanted.Files.SequenceEqual(earlier.Files)) return;
        bool sharesName = wanted.Files.IntersectBy(earlier.Files.Select(static file => file.Name), static file => file.Name).Any();
        if (sharesName && wanted.Place == earlier.Place) return;
        string place = earlier.Place is null ? "" : $" at {earlier.Place}";
        throw target.RefuseEarlier($"its input was another table{place}, with the file {earlier.Files[0].Name}");
    });
}
