using System.IO.Compression;
using Skein.Data.Storage;
using Skein.Data.Storage.Lake;
using Skein.TestKit;

namespace Skein.Data.Tests;

/// <summary>A table of four versions, against the rows that the deltalake package reads from it. See delta_fixture.py.</summary>
public sealed class LakeTableTests : TableTest
{
    private const string Protocol = """{"protocol":{"minReaderVersion":3,"readerFeatures":""";

    private readonly string url = $"s{Guid.NewGuid():N}://bucket/";

    public LakeTableTests()
    {
        Extract("a");
        ObjectStore.Register(url.Split(':')[0], new ObjectStoreTests.FolderStore(url, Local) { Cache = new($"{Folder}/cache", null) });
    }

    private string Local => $"{Folder}/a/";

    private string Log => $"{Local}table/_delta_log";

    [Theory]
    [InlineData(0)]
    [InlineData(1)]
    [InlineData(2)]
    [InlineData(3)]
    public void Each_version_has_its_own_rows_and_columns(int version)
    {
        LakeTables.BeginJob();
        Assert.All([Local, url], root =>
        {
            Assert.Equal(version, LakeTables.Pin($"{root}table", ReadingGroup.Alone, () => version));
            Assert.Equal(Rows($"{Local}{version}.parquet"), Rows($"{root}table"));
        });
    }

    [Theory]
    [InlineData(false, 0, true)]
    [InlineData(false, 1, true)]
    [InlineData(true, 2, true)]
    [InlineData(true, 1, false)]
    public void A_complete_checkpoint_replaces_the_commits_before_it(bool removesWhole, int parts, bool isComplete)
    {
        File.Delete($"{Log}/{0:D20}.json");
        if (removesWhole) File.Delete($"{Log}/{1:D20}.checkpoint.parquet");
        foreach (string part in Directory.GetFiles(Local, "*.checkpoint.*").Take(parts)) File.Move(part, $"{Log}/{Path.GetFileName(part)}");
        if (isComplete) Assert.Equal(Rows($"{Local}3.parquet"), Rows($"{Local}table"));
        else Refused("table", $"{0:D20}.json");
    }

    [Theory]
    [InlineData(0, "it is empty")]
    [InlineData(3, "not valid Parquet")]
    [InlineData(10_000, "not valid Parquet")]
    [InlineData(null, "1 of its 2 parts")]
    [Trait("Tier", "Full")]
    public void A_damaged_checkpoint_is_replaced_by_the_commits_while_they_exist(int? length, string cause)
    {
        string whole = $"{Log}/{1:D20}.checkpoint.parquet", part = $"{1:D20}.checkpoint.{2:D10}.{2:D10}.parquet";
        if (length is { } kept) File.WriteAllBytes(whole, File.ReadAllBytes(whole)[..kept]);
        else File.Move(whole, $"{Log}/{part}");
        Assert.All([Local, url], root =>
        {
            Assert.Equal(Rows($"{Local}3.parquet"), Rows($"{root}table"));
            Assert.Contains(cause, Table.Open($"{root}table").Notices[1]);
        });

        File.Delete($"{Log}/{0:D20}.json");
        Assert.All([Local, url], root => AssertRefused($"{root}table", cause, $"{0:D20}.json, which is missing"));
        Assert.DoesNotContain("Exception", Assert.Throws<InvalidDataException>(() => Table.Open($"{Local}table")).Message);
    }

    [Theory]
    [InlineData("table/", "")]
    [InlineData("table/**.parquet", "")]
    [InlineData("table/day=2024-01-01", "|2024-01-01|")]
    [InlineData("table/day=*/city=S*/*", "Paulo")]
    [Trait("Tier", "Full")]
    public void A_path_inside_the_table_has_only_live_rows(string path, string cell)
    {
        string[] expected = [.. Rows($"{Local}3.parquet")[1..].Where(row => row.Contains(cell, StringComparison.Ordinal))];
        Assert.All([Local, url], root => Assert.Equal(expected, Rows(root + path)[1..]));
    }

    [Fact]
    [Trait("Platform", "Unix")]
    public void A_parent_a_removed_file_and_a_missing_file_are_refused()
    {
        IReadOnlyList<string> live = Table.Open($"{Local}table").Files;
        string removed = Directory.GetFiles($"{Local}table", "part-*", SearchOption.AllDirectories).Except(live).First();
        Assert.All(["", "t*/**", removed[Local.Length..]], path => Refused(path, "Delta Lake"));
        Directory.CreateSymbolicLink($"{Folder}/link", $"{Local}table/day=2024-01-01");
        Assert.Equal(Rows($"{Local}table/day=2024-01-01"), Rows($"{Folder}/link"));
        File.Delete(live[0]);
        Refused("table", Path.GetFileName(live[0]));
    }

    [Theory]
    [InlineData(Protocol + """["timestampNtz","deletionVectors"]}}""", null)]
    [InlineData(Protocol + """["catalogManaged"]}}""", "catalogManaged")]
    [InlineData("""{"protocol":{"minReaderVersion":4}}""", "minReaderVersion 4")]
    [InlineData("""{"metaData":{"schemaString":"{\"fields\":[{\"name\":\"v\",\"type\":\"variant\"}]}"}}""", "variantType")]
    [InlineData("""{"add":{"path":"a","deletionVector":{}}}""", "storageType")]
    [InlineData("""{"add":{"path":"../0.parquet"}}""", "../0.parquet")]
    [InlineData("""{"remove":{"pa""", "04.json")]
    public void A_commit_that_cannot_be_followed_is_refused_by_name(string commit, string? named)
    {
        File.WriteAllText($"{Log}/{4:D20}.json", commit);
        if (named is null) Assert.Equal(Rows($"{Local}3.parquet"), Rows($"{Local}table"));
        else Refused("table", named);
    }

    [Theory]
    [InlineData("metadata/v1.metadata.json", "Iceberg")]
    [InlineData(".hoodie/hoodie.properties", "Hudi")]
    public void Other_formats_are_refused_from_above_and_inside(string mark, string format)
    {
        Write(File.ReadAllBytes($"{Local}0.parquet"), "a/lake/t/data/0.parquet");
        Write("{}", "a/lake/t/metadata/sales.metadata.json");
        string[] paths = ["lake", "lake/t", "lake/t/data", "lake/t/d*/*.parquet", "lake/*/data/*", "lake/t/data/0.parquet"];
        Assert.All(paths, path => Assert.Equal(Rows($"{Local}0.parquet"), Rows(url + path)));
        Write("{}", $"a/lake/t/{mark}");
        Assert.All(paths, path => Refused(path, format));
    }

    [Fact]
    public void Ranks_keep_one_version_while_a_writer_commits()
    {
        string last = $"{Log}/{3:D20}.json";
        File.Move(last, $"{Folder}/later");
        Assert.All(ThreadGroup.Run(2, Join), static version => Assert.Equal(2, version));

        // Rank 1 joins after the commit, as in an elastic job.
        long? Join(ReadingGroup group)
        {
            LakeTables.BeginJob();
            group.Together(() =>
            {
                if (group.Rank == 0 && LakeTables.Pin($"{Local}table", ReadingGroup.Alone) == 2) File.Move($"{Folder}/later", last);
            });
            long? version = LakeTables.Pin($"{Local}table", group);
            Assert.Equal(Rows($"{Local}2.parquet"), Rows($"{Local}table"));
            return version;
        }
    }

    [Fact]
    public void A_host_with_an_older_version_is_refused_unless_the_hosts_have_their_own_tables()
    {
        Extract("b");
        File.Delete($"{Folder}/b/table/_delta_log/{3:D20}.json");
        Assert.Contains("rank 1 has only version 2", Assert.Throws<InvalidDataException>(() => ThreadGroup.Run(2, Pin)).Message);
        Assert.Equal([null, null], ThreadGroup.Run(2, Pin, ranksPerHost: 1));

        long? Pin(ReadingGroup group) => LakeTables.Pin($"{Folder}/{"ab"[group.Rank]}/table", group);
    }

    [Fact]
    public void Parquet_parts_need_no_extension()
    {
        string[] parts = ["000001_0", "20240102_101500_00042_abcde", "extra", "more.parquet", "part-00000-ab.c000"];
        foreach (string name in parts.Append("more.parquet.bak")) Write(File.ReadAllBytes($"{Local}0.parquet"), $"a/hive/{name}");
        Write("", "a/hive/000000_0");
        Write("a,b\n1,2\n", "a/hive/README");
        Assert.All([Local, url], root => Assert.Equal(parts, Table.Open($"{root}hive").Files.Select(Path.GetFileName)));
    }

    [Fact]
    public void Dense_and_sparse_vectors_of_Spark_are_vectors()
    {
        Assert.Equal("n:number|v:vector / 1|[1, 2, 3] / 2|[0, 0, 5] / 3|[0, 0, 0] / 4|", Dump($"{Local}vectors-3.parquet"));
        Refused("vectors-2.parquet", "the index 2");
        Refused("vectors-2000000000.parquet", "the limit is");
    }

    private static string[] Rows(string path)
    {
        string[] lines = Dump(path).Split(" / ");
        return [lines[0], .. lines[1..].Order(StringComparer.Ordinal)];
    }

    private void Extract(string folder) =>
        ZipFile.ExtractToDirectory(Repository.PathOf("tests/Skein.Data.Tests/Storage/delta.zip"), Path.Join(Folder, folder));

    private void Refused(string path, string named) => Assert.All([Local, url], root => AssertRefused(root + path, named));
}
