using System.Text;
using Skein.Data.Images;
using Skein.Data.Storage;
using Skein.Data.Storage.Lake;

namespace Skein.Data.Tests;

/// <summary>The requests for a long log, in stores that can and cannot start a listing at a name. Version N has the row x = N.</summary>
public sealed class DeltaListingTests : DeltaTableTest
{
    private const int Latest = 19_999;
    private const string Header = """
        {"protocol":{"minReaderVersion":1}}
        {"metaData":{"schemaString":"{\"fields\":[{\"name\":\"x\",\"type\":\"long\"}]}"}}
        """;

    private readonly string scheme = $"s{Guid.NewGuid():N}";
    private readonly SortedList<string, string> log = new(StringComparer.Ordinal);

    [Theory]
    [InlineData(true, "t", 4, 15)]
    [InlineData(true, "t.delta", 4, 15)]
    [InlineData(false, "t", 31, 113)]
    [Trait("Tier", "Full")]
    public void A_job_lists_the_log_once_from_its_last_checkpoint(bool listsAfter, string name, int requests, int entries)
    {
        FillLog(first: 0, Latest);
        CountingStore store = Serve(listsAfter, name);
        LakeTables.BeginJob();
        Assert.Equal(Latest, LakeTables.Pin(store.Table, ReadingGroup.Alone));
        Assert.Equal(Latest, LakeTables.Pin(store.Table, ReadingGroup.Alone));
        Assert.False(ImageSet.Holds(store.Table));
        Assert.All(["", "/", "/*.parquet"], end => Assert.Equal($"x:number / {Latest}", Dump(store.Table + end)));
        Assert.Equal((requests, entries), (store.Requests, store.Entries));
    }

    [Theory]
    [InlineData(null)]
    [InlineData("")]
    [InlineData("""{"version":199""")]
    [InlineData("[]")]
    [InlineData("""{"version":-1}""")]
    [InlineData("""{"version":1e30}""")]
    [InlineData("""{"version":110}""")]
    [InlineData("""{"version":19810}""")]
    [InlineData("""{"version":19815}""")]
    [InlineData("""{"version":25000}""")]
    [InlineData("""{"version":999999999999999999}""")]
    [Trait("Tier", "Full")]
    public void A_missing_damaged_or_stale_pointer_changes_no_row(string? wanted)
    {
        FillLog(first: 19_800, Latest);
        if (wanted is null) log.Remove("_last_checkpoint");
        else log["_last_checkpoint"] = wanted;
        Assert.All([true, false], listsAfter => Assert.Equal($"x:number / {Latest}", Dump(Serve(listsAfter).Table)));
    }

    [Theory]
    [InlineData(110, 9_000_000)]
    [InlineData(2_110, 2_300)]
    [InlineData(2_110, 2_000_000)]
    public void A_gap_after_a_stale_pointer_does_not_hide_the_rest_of_the_log(int stale, int resumed)
    {
        FillLog(first: resumed, resumed + 1);
        FillLog(first: stale, stale + 1);
        Assert.All([true, false], listsAfter => Assert.Equal($"x:number / {resumed + 1}", Dump(Serve(listsAfter).Table)));
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public void A_pinned_version_before_the_pointer_needs_only_the_log_around_it(bool listsAfter)
    {
        FillLog(first: 19_000, Latest);
        CountingStore store = Serve(listsAfter);
        LakeTables.BeginJob();
        Assert.Equal(19_871, LakeTables.Pin(store.Table, ReadingGroup.Alone, static () => 19_871));
        Assert.Equal("x:number / 19871", Dump(store.Table));
        Assert.InRange(store.Entries, 1, 600);
    }

    [Fact]
    public void A_damaged_checkpoint_falls_back_to_one_before_the_pointer()
    {
        FillLog(first: 19_970, Latest);
        log[NameCheckpoint(19_990)] = "";
        var table = Table.Open(Serve(listsAfter: true).Table);
        Assert.Equal($"x:number / {Latest}", Dump(table));
        Assert.Contains("the checkpoint of version 19980", table.Notices[1]);
    }

    private static string NameCheckpoint(int version) => $"{version:D20}.checkpoint.{Guid.Empty}.json";

    private void FillLog(int first, int latest)
    {
        for (int version = first; version <= latest; version++)
        {
            string add = $$$$"""{"add":{"path":"part.parquet","partitionValues":{"x":"{{{{version}}}}"}}}""";
            if (version % 10 == 0) log.Add(NameCheckpoint(version), $"{Header}\n{add}");
            log.Add($"{version:D20}.json", add);
        }

        log["_last_checkpoint"] = $$"""{"version":{{latest - (latest % 10)}},"numOfAddFiles":1}""";
    }

    private CountingStore Serve(bool listsAfter, string name = "t")
    {
        byte[] part = File.ReadAllBytes(WritePart("part.parquet", ("unused", Numbers(1))));
        string own = $"{scheme}{(listsAfter ? "a" : "b")}";
        var store = new CountingStore($"{own}://bucket/{name}", log, part, listsAfter) { Cache = new($"{Folder}/cache") };
        ObjectStore.Register(own, store);
        return store;
    }

    /// <summary>Counts the pages of its listings, which have up to 1,000 entries, as in S3.</summary>
    private sealed class CountingStore(string table, SortedList<string, string> log, byte[] part, bool listsAfter) : ObjectStore
    {
        private readonly StoredObject[] objects =
        [
            .. log.Select(file => new StoredObject($"{table}/_delta_log/{file.Key}", file.Value.Length, "1")),
            new($"{table}/part.parquet", part.Length, "1"),
        ];

        public string Table => table;

        public int Requests { get; private set; }

        public int Entries { get; private set; }

        public override IEnumerable<StoredObject> List(string prefix) => ListPages(prefix, after: "");

        public override void Read(StoredObject source, long offset, Span<byte> buffer)
        {
            byte[] content = log.TryGetValue(Path.GetFileName(source.Url), out string? text) ? Encoding.UTF8.GetBytes(text) : part;
            content.AsSpan((int)offset, buffer.Length).CopyTo(buffer);
        }

        internal override IEnumerable<StoredObject>? TryListAfter(string folder, string after) =>
            listsAfter ? ListPages(folder, folder + after) : null;

        private IEnumerable<StoredObject> ListPages(string prefix, string after)
        {
            IEnumerable<StoredObject> found = objects.Where(one =>
                one.Url.StartsWith(prefix, StringComparison.Ordinal) && string.CompareOrdinal(one.Url, after) > 0);
            foreach (StoredObject[] page in found.Chunk(1000).DefaultIfEmpty([]))
            {
                Requests++;
                Entries += page.Length;
                foreach (StoredObject one in page) yield return one;
            }
        }
    }
}
