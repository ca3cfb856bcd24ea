using System.Formats.Tar;
using System.Globalization;
using System.Text;
using System.Text.RegularExpressions;
using Skein.Data.Tests.Images;

namespace Skein.Cli.Tests.Groups;

/// <summary>Writes clips of random scenes. The path of a frame names its clip, whose class is <c>a</c> if it is even.</summary>
/// <param name="folder">Receives the sets.</param>
internal sealed partial class TestClips(string folder)
{
    public const int Frames = 6;

    private const int Side = 16, Tile = 4;

    /// <summary>Whether a clip's frames differ only by noise. Otherwise each shows a scene of its own.</summary>
    public bool AreStill { get; init; } = true;

    /// <summary>The number of each clip's first frame.</summary>
    public int FirstFrame { get; init; }

    public static int ClipOf(string path) => int.Parse(ClipName().Match(path).Groups[1].ValueSpan, CultureInfo.InvariantCulture);

    public static string ClassOf(int clip) => clip % 2 == 0 ? "a" : "b";

    /// <summary>Writes clips, and returns the path to train on.</summary>
    /// <param name="layout"><c>folders</c>, <c>flat</c> (no subfolders), or <c>table</c> or <c>shards</c> with the field clip.</param>
    /// <param name="name">The name of the set.</param>
    /// <param name="clips">The numbers of its clips.</param>
    public string Write(string layout, string name, Range clips)
    {
        string root = Path.Combine(folder, name);
        (int Clip, int Frame)[] frames =
        [
            .. from clip in Enumerable.Range(clips.Start.Value, clips.End.Value - clips.Start.Value)
               from frame in Enumerable.Range(FirstFrame, Frames)
               select (clip, frame),
        ];
        if (layout == "shards") return WriteShards(root, frames);
        List<string> rows = ["path,clip,label"];
        foreach ((int clip, int frame) in frames)
        {
            string file = $"{ClassOf(clip)}/clip-{clip}{(layout == "folders" ? '/' : '-')}{frame}.png";
            TestImages.Save(Path.Combine(root, file), Encode(clip, frame));
            rows.Add($"{name}/{file},c{clip},{ClassOf(clip)}");
        }

        return layout == "table" ? TaskSamples.Lines(folder, $"{name}.csv", rows) : root;
    }

    public byte[] Encode(int clip, int frame)
    {
        var scene = new Random(AreStill ? clip : (1000 * clip) + frame);
        var noise = new Random(~((1000 * clip) + frame));
        int[] tiles = [.. Enumerable.Range(0, Tile * Tile).Select(_ => scene.Next(10, 240))];
        return TestImages.Encode(Side, Side, (y, x) => TestImages.Gray(tiles[(y / Tile * Tile) + (x / Tile)] + noise.Next(-5, 6)));
    }

    [GeneratedRegex("clip-([0-9]+)")]
    private static partial Regex ClipName();

    // Every clip is spread over all shards.
    private string WriteShards(string root, (int Clip, int Frame)[] frames)
    {
        Directory.CreateDirectory(root);
        foreach (IGrouping<int, (int Clip, int Frame)> shard in frames.GroupBy(static one => one.Frame))
        {
            using var tar = new TarWriter(File.Create(Path.Combine(root, $"part-{shard.Key}.tar")));
            foreach ((int clip, int frame) in shard)
            {
                Add(tar, $"clip-{clip}-{frame}.png", Encode(clip, frame));
                Add(tar, $"clip-{clip}-{frame}.json", Encoding.UTF8.GetBytes($$"""{"label": "{{ClassOf(clip)}}", "clip": {{clip}}}"""));
            }
        }

        return root;

        static void Add(TarWriter tar, string name, byte[] content) =>
            tar.WriteEntry(new UstarTarEntry(TarEntryType.RegularFile, name) { DataStream = new MemoryStream(content) });
    }
}
