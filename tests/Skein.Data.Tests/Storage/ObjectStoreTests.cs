using System.Formats.Tar;
using System.Security.Cryptography;
using Skein.Data.Images;
using Skein.Data.Storage;
using Skein.Data.Tables.Writing;
using Skein.Data.Tests.Images;

namespace Skein.Data.Tests;

/// <summary>URLs against the local paths of the same files.</summary>
public sealed class ObjectStoreTests : TableTest
{
    private readonly string root = $"s{Guid.NewGuid():N}://bucket/";

    private string Bucket => Path.Join(Folder, "bucket/");

    [Theory]
    [InlineData("t")]
    [InlineData("t/")]
    [InlineData("t/*/part-1*.csv")]
    [InlineData("t/**.csv")]
    [InlineData("t/year=2024/part-2.csv")]
    public void Url_reads_the_same_table_as_the_path(string path)
    {
        Serve();
        string[] names =
        [
            "t/year=2024/part-10.csv", "t/year=2024/part-2.csv", "t/year=2024/part-2.csv.old", "t/year=2023/part-1.csv", "t/_SUCCESS",
            "t/_temporary/part-3.csv", "t-old/part-4.csv",
        ];
        foreach ((int index, string name) in names.Index()) Write($"a,b\n{index},0.5\n", $"bucket/{name}");
        Assert.Equal(Dump(Bucket + path), Dump(root + path));
        Assert.Throws<FileNotFoundException>(() => Table.Open($"{root}t/year=2"));
    }

    [Fact]
    public void Pattern_names_the_objects_that_match_it_in_another_letter_case()
    {
        Serve();
        Write("a\n1\n", "bucket/t/1.csv");
        Write("a\n2\n", "bucket/t/2.CSV");
        Assert.Contains($"{root}t/2.CSV", Assert.Single(Table.Open($"{root}t/*.csv").Notices), StringComparison.Ordinal);
    }

    [Fact]
    public void Object_is_downloaded_once_until_it_changes()
    {
        FolderStore store = Serve();
        Write("a\n1.5\n", "bucket/t.csv");
        Assert.Equal(("a:number / 1.5", "a:number / 1.5", 1), (Dump($"{root}t.csv"), Dump($"{root}t.csv"), store.Downloads));
        Write("a\n2.5\n", "bucket/t.csv");
        Assert.Equal(("a:number / 2.5", 2), (Dump($"{root}t.csv"), store.Downloads));
    }

    [Theory]
    [InlineData(0)]
    [InlineData(ObjectStream.PieceBytes)]
    [Trait("Tier", "Full")]
    public void Object_larger_than_the_cache_is_read_correctly(long limit)
    {
        Serve(limit);
        byte[] content = new byte[ObjectStream.PieceBytes + 1000], read = new byte[content.Length];
        new Random(1).NextBytes(content);
        Write(content, "bucket/large");
        using Stream stream = RemoteFiles.Of($"{root}large")!.Describe("").Open();

        Assert.Equal(content.Length - 7, stream.Seek(-7, SeekOrigin.End));
        Assert.Equal(content[^7], stream.ReadByte());
        stream.Position = 0;
        Assert.Equal(content.Length, stream.Read(read));
        Assert.True(content.AsSpan().SequenceEqual(read));
        Assert.InRange(new DirectoryInfo(Path.Join(Folder, "cache")).GetFiles().Sum(static file => file.Length), 0, limit);
    }

    [Fact]
    public void Images_and_shards_have_the_labels_and_pixels_of_local_ones()
    {
        FolderStore store = Serve(limit: 0);
        string[] names = ["train/cat/10.png", "train/cat/2.png", "train/dog/1.png", "test/dog/1.png"];
        foreach ((int index, string name) in names.Index())
        {
            Write(TestImages.Encode(2, 2, (_, _) => TestImages.Gray(index)), $"bucket/pets/{name}");
        }

        TarFile.CreateFromDirectory($"{Bucket}pets/train", $"{Bucket}shard-0.tar", includeBaseDirectory: false);

        Assert.True(ImageSet.Holds($"{root}pets"));
        Assert.All(
            ["pets", "pets/train/*/1*.png", "shard-{0..0}.tar"], path => Assert.Equal(Contents(Bucket + path), Contents(root + path)));

        // An outage must not look like a bad image, which --skip-bad-rows would skip.
        ImageEntry image = ImageSet.Open($"{root}pets")[0];
        store.LastDownload = 0;
        Assert.Throws<DownloadException>(() => image.Measure());

        static string[] Contents(string path) => [.. ImageSet.Open(path).Select(static image =>
        {
            var pixel = new byte[1];
            image.Decode(new(1, 1, 1), pixel);
            return $"{Path.GetFileName(image.Path)} {image.Label} {pixel[0]}";
        })];
    }

    [Fact]
    public void Ranks_divide_one_object()
    {
        Serve();
        Write("a\n1\n2\n3\n", "bucket/t.csv");
        Assert.Equal(
            ["a:number / 1", "a:number / 2 / 3"], ThreadGroup.Run(2, group => Dump(Table.Open($"{root}t.csv").ShareOf(group))));
    }

    [Fact]
    public void Outage_is_not_reported_as_a_damaged_parquet_file()
    {
        FolderStore store = Serve(limit: 0);
        Directory.CreateDirectory(Bucket);
        TableWriter.Write($"{Bucket}t.parquet", [new("a", ColumnKind.Number)], [[Column.FromNumbers("a", [1, 2])]]);
        Table table = Table.Open($"{root}t.parquet");
        store.LastDownload = 0;
        Assert.Equal($"{root}t.parquet cannot be downloaded: outage", Assert.Throws<DownloadException>(() => Dump(table)).Message);
    }

    private FolderStore Serve(long? limit = null)
    {
        var store = new FolderStore(root, Bucket) { Cache = new(Path.Join(Folder, "cache"), limit) };
        ObjectStore.Register(root.Split(':')[0], store);
        return store;
    }

    internal sealed class FolderStore(string root, string folder) : ObjectStore
    {
        public int Downloads { get; private set; }

        public int LastDownload { get; set; } = int.MaxValue;

        public override IEnumerable<StoredObject> List(string prefix) =>
            from file in Directory.GetFiles(folder, "*", SearchOption.AllDirectories).Order(StringComparer.Ordinal)
            let url = root + file[folder.Length..].Replace('\\', '/')
            where url.StartsWith(prefix, StringComparison.Ordinal)
            select new StoredObject(url, new FileInfo(file).Length, Convert.ToHexString(SHA256.HashData(File.ReadAllBytes(file))));

        public override void Read(StoredObject source, long offset, Span<byte> buffer)
        {
            if (++Downloads > LastDownload) throw new IOException("outage");
            File.ReadAllBytes(folder + source.Url[root.Length..]).AsSpan((int)offset, buffer.Length).CopyTo(buffer);
        }
    }
}
