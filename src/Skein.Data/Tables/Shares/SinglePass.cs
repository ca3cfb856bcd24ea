namespace Skein.Data.Tables.Shares;

/// <summary>This rank's share of a table that is read only once. For JSON Lines, it can do without the survey of the files.</summary>
/// <remarks>
/// A survey finds the keys and the line numbers, and doubles the reading. Without it, the first rows of the first file give the columns,
/// and the lines of a share count from its start. Bad data, or a later key that the caller needs, repeats the pass with a survey, so the
/// rows and the errors are the same either way.
/// </remarks>
internal sealed class SinglePass
{
    private readonly JsonLinesFile[] unsurveyed;
    private readonly HashSet<string> lateKeys;

    private SinglePass(Table table, JsonLinesFile[] unsurveyed, HashSet<string> lateKeys)
    {
        Table = table;
        this.unsurveyed = unsurveyed;
        this.lateKeys = lateKeys;
    }

    /// <summary>This rank's rows.</summary>
    public Table Table { get; }

    /// <summary>Reads a table after its survey. Collective.</summary>
    /// <param name="whole">The table, with <see cref="TableOptions.DefersOpening"/>.</param>
    /// <param name="group">The ranks.</param>
    /// <param name="read">Reads the rows. Collective.</param>
    public static T Read<T>(Table whole, ReadingGroup group, Func<SinglePass, T> read) =>
        read(new(whole.ShareOf(group, keepsColumns: false), [], []));

    /// <summary>Like <see cref="Read"/>, but tries JSON Lines without a survey first. Collective.</summary>
    /// <param name="whole">The table, with <see cref="TableOptions.DefersOpening"/>.</param>
    /// <param name="group">The ranks.</param>
    /// <param name="isNeeded">Says whether <paramref name="read"/> would use a column of some name.</param>
    /// <param name="read">Reads the rows, and refuses bad data on all ranks alike. Collective.</param>
    /// <param name="undo">Discards the results of a pass that will be repeated.</param>
    public static T ReadUnsurveyed<T>(Table whole, ReadingGroup group, Func<string, bool> isNeeded, Func<SinglePass, T> read, Action undo)
    {
        bool areAllJson = !group.Concat(HoldsJson(whole)).Contains(false);
        if (!areAllJson) return Read(whole, group, read);
        try
        {
            return read(Open(whole, group, isNeeded));
        }
        catch (InvalidDataException)
        {
            undo();
            return Read(whole, group, read);
        }
    }

    /// <summary>Returns the keys that the pass has met beside the table's columns, on any rank. Collective.</summary>
    public string[] GatherLateKeys() =>
        [.. Table.Group.AllGather(lateKeys).SelectMany(static keys => keys).Distinct().Order(StringComparer.Ordinal)];

    /// <summary>Returns the file in which this share starts, and its lines that the pass has not numbered. Collective.</summary>
    public (string? File, long Lines) CountEarlierLines()
    {
        JsonLinesFile? last = unsurveyed.LastOrDefault();
        ShareEnd[] ends = Table.Group.AllGather(new ShareEnd(last?.Name, last?.LinesRead ?? 0));
        string? first = unsurveyed.FirstOrDefault()?.Name;
        return (first, ends.Take(Table.Group.Rank).Where(end => end.File == first).Sum(static end => end.Lines));
    }

    private static bool HoldsJson(Table whole) =>
        whole.Options is { Quote: null, Escape: null, Encoding: null, Trained: null }
        && whole.Files.All(static name => FileFormats.ExtensionOf(FileFormats.RemoveCodec(name)) is ".jsonl" or ".ndjson" or ".json");

    private static SinglePass Open(Table whole, ReadingGroup group, Func<string, bool> isNeeded)
    {
        DataFile[] files = whole.StoredFiles;
        (int Rank, int Count) peers = DataCopies.Check(group, whole.Name, files);
        string[] keys = group.Run(() => group.Rank == 0 ? JsonLinesFile.SampleKeys(files[0], whole.Options) : [])[0];
        if (keys is []) throw new InvalidDataException($"the first rows of {whole.Name} have no keys");

        HashSet<string> lateKeys = [];
        ByteRange[] own = FileDivision.BytesOf(peers, files);
        IEnumerable<DataFile> ownFiles = Array.ConvertAll(own, bytes => files[bytes.File]).DownloadAhead();
        JsonLinesFile[] readers = group.Together(() => ownFiles
            .Select((file, at) => JsonLinesFile.OpenUnsurveyed(file, own[at], whole.Options, keys, AddLateKey))
            .OfType<JsonLinesFile>().ToArray());
        Table share = whole.WithSlices(group, Array.ConvertAll(readers, static reader => new FileSlice(reader, RowRange.All)));
        return new(share, readers, lateKeys);

        void AddLateKey(string key)
        {
            if (!lateKeys.Add(key)) return;
            if (!isNeeded(key) && lateKeys.Count < TableHeader.MaxColumns) return;
            throw new InvalidDataException($"the first rows of {whole.Name} lack the key {CellText.Quote(key)}");
        }
    }

    /// <summary>The last file of a share, and the number of its lines in that share.</summary>
    private sealed record ShareEnd(string? File, long Lines);
}
