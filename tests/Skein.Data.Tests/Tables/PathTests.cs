using Skein.Data.Images;

namespace Skein.Data.Tests;

/// <summary>Paths as each system writes them, in a folder whose name has spaces and letters beyond ASCII.</summary>
[Trait("Kind", "System")]
public sealed class PathTests : TableTest
{
    private const string Data = "größe 文 data";

    [Fact]
    public void Partition_folders_become_columns_in_every_form_of_the_path()
    {
        Write("x\n1\n", Path.Join(Data, "region=north", "batch=1", "a.csv"));
        Write("x\n2\n", Path.Join(Data, "region=south", "batch=2", "a.csv"));
        string[][] tails = [[], ["*", "*", "*.csv"], ["**", "a.csv"]];

        Assert.All(Forms().SelectMany(root => tails.Select(tail => Path.Join([root, .. tail]))), path =>
        {
            string[] lines = Dump(path).Split(" / ");
            Assert.Equal(["x", "region", "batch"], lines[0].Split('|').Select(static column => column.Split(':')[0]));
            Assert.Equal(["1|north|1", "2|south|2"], lines[1..]);
        });
    }

    [Fact]
    public void Image_folders_keep_their_labels_and_their_order()
    {
        // A backslash would sort after the digit and the capital, and a slash sorts before them.
        string[] labels = ["cat", "cat2", "catZ", "vögel"];
        foreach (string label in labels) Write("", Path.Join(Data, label, "1.png"));

        Assert.All(Forms(), root =>
        {
            Assert.Equal(labels, ImageSet.Open(root).Select(static image => image.Label));
            Assert.Equal(labels, ImageSet.Open(Path.Join(root, "*", "*.png")).Select(static image => image.Label));
        });
    }

    private string[] Forms()
    {
        string root = Path.Join(Folder, Data);
        string[] everywhere = [root, root + Path.DirectorySeparatorChar, Path.GetRelativePath(".", root), root.Replace('\\', '/')];
        string shared = $@"\\localhost\{root[0]}${root[2..]}";
        if (!OperatingSystem.IsWindows()) return everywhere;
        // Only administrators can open the share of a drive.
        return [.. everywhere, $@"\\?\{root}", Directory.Exists(shared) ? shared : root];
    }
}
