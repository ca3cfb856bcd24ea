using System.Formats.Tar;
using System.IO.Compression;
using Skein.Data.Images;

namespace Skein.Data.Tests.Images;

public sealed class ImageSetTests : IDisposable
{
    private readonly string root = Directory.CreateTempSubdirectory("skein-images-").FullName;

    public void Dispose() => Directory.Delete(root, recursive: true);

    [Fact]
    public void Class_folders_label_their_images_and_clutter_is_ignored()
    {
        Save("dog/10.png", "dog/2.PNG", "dog/old/1.png", "_other/1.png", "dog/._2.png", "__MACOSX/dog/1.png", "dog/Thumbs.db",
            "labels.csv");
        Assert.True(ImageSet.Holds(root));
        Assert.Equal(
            [("_other/1.png", "_other"), ("dog/2.PNG", "dog"), ("dog/10.png", "dog"), ("dog/old/1.png", "dog")],
            ImageSet.Open(root).Select(image => (Path.GetRelativePath(root, image.Path).Replace('\\', '/'), image.Label!)));
    }

    [Fact]
    public void Split_folders_are_not_taken_for_classes_unless_they_hold_the_images_themselves()
    {
        Save("splits/train/cat/1.png", "splits/test/dog/1.png", "vehicles/train/1.png", "vehicles/test/1.png");
        Assert.Equal(["dog", "cat"], ImageSet.Open($"{root}/splits").Select(static image => image.Label));
        Assert.Equal(["test", "train"], ImageSet.Open($"{root}/vehicles").Select(static image => image.Label));
    }

    [Fact]
    public void A_folder_of_tables_with_a_plot_holds_no_images()
    {
        Save("a.csv", "b.csv", "plot.png");
        Assert.False(ImageSet.Holds(root));
    }

    [Theory]
    [InlineData("tar")]
    [InlineData("tar.gz")]
    public void Shards_give_each_image_the_label_with_its_key(string extension)
    {
        WriteShard(
            $"s-08.{extension}", ("a.cls", "3\n"u8.ToArray()), ("a.png", Image(10)), ("b.png", Image(20)), ("b.cls", "01"u8.ToArray()));
        WriteShard($"s-09.{extension}", ("x/c.png", Image(30)), ("x/c.json", """{"label": "cat"}"""u8.ToArray()), ("d.png", Image(40)));
        foreach (string path in (string[])[root, $"{root}/s-*.{extension}", $"{root}/s-{{08..09}}.{extension}"])
        {
            Assert.Equal(
                [("3", 10), ("01", 20), ("cat", 30), (null, 40)], ImageSet.Open(path).Select(static image => (image.Label, Shade(image))));
        }
    }

    [Theory]
    [InlineData("tar")]
    [InlineData("tar.gz")]
    public void A_shard_cut_anywhere_before_its_end_is_refused(string extension)
    {
        string path = WriteShard($"s.{extension}", [.. Enumerable.Range(0, 8).Select(static i => ($"{i}.png", Image(i)))]);
        byte[] whole = File.ReadAllBytes(path);
        int step = extension == "tar" ? 256 : 7, end = extension == "tar" ? whole.Length - 1024 : whole.Length - 24;
        for (int length = 0; length <= end; length += step)
        {
            File.WriteAllBytes(path, whole[..length]);
            Assert.Contains(path, Assert.Throws<InvalidDataException>(() => ImageSet.Open(path)).Message);
        }
    }

    [Fact]
    public void Names_with_dots_keep_their_own_labels()
    {
        string path = WriteShard(
            "s.tar", ("pet.1.png", Image(10)), ("pet.1.cls", "cat"u8.ToArray()), ("pet.2.png", Image(20)), ("pet.2.cls", "dog"u8.ToArray()),
            ("pet.3.png", Image(30)), ("a.input.png", Image(40)), ("a.output.cls", "cow"u8.ToArray()), ("b.left.png", Image(50)),
            ("b.cls", "hen"u8.ToArray()));

        Assert.Equal(["cat", "dog", null, "cow", "hen"], ImageSet.Open(path).Select(static image => image.Label));
    }

    [Fact]
    public void Samples_of_one_name_with_different_labels_are_refused()
    {
        (string, byte[])[] first = [("a.png", Image(10)), ("a.cls", "cat"u8.ToArray())];
        string corrected = WriteShard("corrected.tar", [.. first, ("a.cls", "dog"u8.ToArray())]);
        string repeated = WriteShard("repeated.tar", [.. first, ("a.png", Image(20)), ("a.cls", "dog"u8.ToArray())]);

        Assert.Equal("dog", Assert.Single(ImageSet.Open(corrected)).Label);
        Assert.Contains("a.cls", Assert.Throws<InvalidDataException>(() => ImageSet.Open(repeated)).Message);
    }

    [Theory]
    [InlineData("tar")]
    [InlineData("tar.gz")]
    public void Concatenated_shards_are_refused(string extension)
    {
        string path = WriteShard($"s.{extension}", ("cat/a.png", Image(10)));
        File.AppendAllBytes(path, File.ReadAllBytes(WriteShard($"t.{extension}", ("dog/b.png", Image(20)))));

        Assert.Contains(path, Assert.Throws<InvalidDataException>(() => ImageSet.Open(path)).Message);
    }

    [Fact]
    public void An_undecodable_image_is_listed_and_then_named()
    {
        TestImages.Save($"{root}/cat/scan.tif", "II*\0"u8.ToArray());
        var error = Assert.Throws<InvalidDataException>(() => Shade(Assert.Single(ImageSet.Open(root))));
        Assert.Contains(Path.Join("cat", "scan.tif"), error.Message);
    }

    private static byte[] Image(int shade) => TestImages.Encode(2, 2, (_, _) => TestImages.Gray(shade));

    private static int Shade(ImageEntry image)
    {
        var pixel = new byte[1];
        image.Decode(new(1, 1, 1), pixel);
        return pixel[0];
    }

    private void Save(params string[] names) => Array.ForEach(names, name => TestImages.Save(Path.Combine(root, name), Image(0)));

    private string WriteShard(string name, params (string Name, byte[] Content)[] members)
    {
        string path = Path.Combine(root, name);
        using FileStream file = File.Create(path);
        using var tar =
            new TarWriter(name.EndsWith(".gz", StringComparison.Ordinal) ? new GZipStream(file, CompressionLevel.Optimal) : file);
        foreach ((string member, byte[] content) in members)
        {
            tar.WriteEntry(new UstarTarEntry(TarEntryType.RegularFile, member) { DataStream = new MemoryStream(content) });
        }

        return path;
    }
}
