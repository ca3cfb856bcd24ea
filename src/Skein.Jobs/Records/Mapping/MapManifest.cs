using System.Text.Json;
using Skein.Core.Numerics;
using Skein.Data;
using Skein.Data.Tables;
using Skein.Data.Tables.Records;
using Skein.Data.Tables.Shares;
using Skein.Data.Tables.Writing;
using Skein.Jobs.Migrations;

namespace Skein.Jobs.Records.Mapping;

/// <summary>A map's input, and the parts that cover it.</summary>
/// <remarks>
/// A manifest of version 1 is upgraded when its map continues. Its parts have no hash, so they are kept as long as their file and the
/// reading options, apart from <c>SkipBadRows</c>, are unchanged. A part whose receipt has an earlier type revision is converted.
/// </remarks>
/// <param name="Files">The input's files, in order.</param>
/// <param name="Reading">The reading options.</param>
/// <param name="Columns">The types and names of the output's members.</param>
internal sealed record MapManifest(MappedFile[] Files, string Reading, string Columns)
{
    public static StoredFormat Format { get; } = new("skein-map", 2);

    public int Version { get; init; } = Format.Version;

    /// <summary>The index of each file. They are stored, so that resuming needs no scan.</summary>
    public FileIndex[] Indexes { get; init; } = [];

    /// <summary>The finished and missing parts, in the order of both their lines and their names.</summary>
    public MapPart[] Parts { get; init; } = [];

    /// <summary>The number of threads, on all ranks, for which the parts were cut.</summary>
    public int Workers { get; init; }

    /// <summary>The cuts of each file in a <see cref="ByteCutMap"/>.</summary>
    public FileSurvey[][] Cuts { get; init; } = [];

    /// <summary>False for a map whose parts have rounded values and only lists of float64.</summary>
    public bool ExactTypes { get; init; }

    /// <summary>False for a <see cref="RoundingMap"/>.</summary>
    public bool ExactValues { get; init; }

    /// <summary>The columns of <see cref="MapOptions.KeepColumns"/>.</summary>
    public KeptType[] KeptTypes { get; init; } = [];

    /// <summary>How often the <see cref="KeptTypes"/> have changed.</summary>
    public int TypeRevision { get; init; }

    /// <summary>The input's full path or URL, which tells a corrected table from another with the same file names; or null.</summary>
    public string? Place { get; init; }

    /// <summary>Describes the public options that differ from the defaults.</summary>
    public static string Describe(TableOptions options)
    {
        string[] changed = [.. List(options).Except(List(new())).Order(StringComparer.Ordinal)];
        return changed is [] ? "the defaults" : string.Join(", ", changed);

        static IEnumerable<string> List(TableOptions values) => typeof(TableOptions).GetProperties()
            .Select(property => $"{property.Name} = {JsonSerializer.Serialize(property.GetValue(values))}");
    }

    /// <summary>Returns the index of each file, or null if this manifest lacks the file or has other content for it.</summary>
    public FileIndex?[] FindIndexes(MappedFile[] files)
    {
        ILookup<MappedFile, FileIndex> known = Files.Zip(Indexes).ToLookup(static pair => pair.First, static pair => pair.Second);
        return Array.ConvertAll(files, file => known[file].FirstOrDefault());
    }

    /// <summary>Returns whether the parts cover each line once.</summary>
    public bool IsConsistent()
    {
        if (Version == 1) return Cuts.Length == Files.Length;
        IEnumerable<long> starts = Parts.Select(static part => part.From).Append(new TableLines(Indexes).Count);
        return Indexes.Length == Files.Length
            && starts.SequenceEqual(Parts.Select(static part => part.To).Prepend(0))
            && Parts.All(static part => part.From < part.To && MappedParts.Includes(part.Name));
    }

    /// <summary>Describes the first difference from an earlier manifest's input; null if there is none.</summary>
    public string? FindChange(MapManifest earlier)
    {
        if (Reading != earlier.Reading) return $"the reading options have changed from {earlier.Reading} to {Reading}";
        if (Files.SequenceEqual(earlier.Files)) return null;
        if (Files.Except(earlier.Files).FirstOrDefault() is { } changed) return $"the input file {changed.Name} is new or has changed";
        return earlier.Files.Except(Files).FirstOrDefault() is { } gone ? $"the input file {gone.Name} is gone" : "the input has changed";
    }
}

/// <summary>Identifies a file by its content, since a restarted job may see a copy with another path and other timestamps.</summary>
/// <param name="Name">The path below the table's root.</param>
/// <param name="Length">The size in bytes.</param>
/// <param name="Content">An object's version or a local file's checksum, followed by the id of its deleted rows.</param>
internal sealed record MappedFile(string Name, long Length, string Content)
{
    public static MappedFile Read(DataFile file, CancellationToken cancellationToken)
    {
        string content = file.Remote?.Source.Version ?? $"{ComputeChecksum(file, cancellationToken):x8}";
        return new($"{file.Folder}/{Path.GetFileName(file.Name)}".TrimStart('/'), file.Length, content + file.Lake?.Deleted?.Id);
    }

    private static uint ComputeChecksum(DataFile file, CancellationToken cancellationToken)
    {
        using Stream stream = file.Open();
        var buffer = new byte[Math.Clamp(file.Length, 1, 64 << 10)];
        uint checksum = 0;
        while (stream.Read(buffer) is > 0 and var count)
        {
            cancellationToken.ThrowIfCancellationRequested();
            checksum = Crc32C.Of(buffer.AsSpan(0, count), checksum);
        }

        return checksum;
    }
}

/// <summary>The counts of one part. It is stored after the part, which is then finished.</summary>
/// <param name="Build">The build of the program that wrote the part.</param>
internal sealed record PartReceipt(Guid Build)
{
    /// <summary>The <see cref="RowDigest"/> of the part's rows; null if a <see cref="ByteCutMap"/> wrote it.</summary>
    public string? Input { get; set; }

    /// <summary>The <see cref="MapManifest.TypeRevision"/> with which the part was written.</summary>
    public int TypeRevision { get; init; }

    public long Rows { get; set; }

    public long Records { get; set; }

    public long SkippedRows { get; set; }

    public long Bytes { get; set; }
}
