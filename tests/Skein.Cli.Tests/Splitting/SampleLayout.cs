using System.Formats.Tar;
using System.Text;
using Skein.Core.Numerics;
using Skein.Data.Tests.Images;
using Skein.Workloads;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests.Splitting;

/// <summary>A way to store samples. A sample is a number, which decides its random content, its class and its group.</summary>
/// <param name="Name">Names it in test cases.</param>
/// <param name="Write">Writes samples under a path without an extension, and returns the path to pass. It may add their groups.</param>
internal sealed record SampleLayout(string Name, Func<string, int[], bool, string> Write)
{
    public const int GroupSize = 7;

    // Shards of this size are streamed.
    private const int StreamedBytes = 8 << 20;

    public string GroupColumn { get; private init; } = "site";

    /// <summary>Returns the layouts that a task reads, by what it declares about itself.</summary>
    public static SampleLayout[] Of(TaskTraits task) => task switch
    {
        { Goals: [ModelTasks.LanguageModel] } => [new("jsonl", WriteJsonLines), new("txt", WriteDocuments)],
        { Goals: [ModelTasks.Detection] } => [new("boxes", WriteBoxes) { GroupColumn = "subfolder" }],
        { Goals: [ModelTasks.Segmentation] } => [new("masks", WriteMasks) { GroupColumn = "subfolder" }],
        { ExportedInput: ExportedInput.Image } => [new("folders", WriteFolders) { GroupColumn = "subfolder" }, new("shards", WriteShard)],
        { ExportedInput: ExportedInput.Text } => [OfTable("text,label", static sample => $"{Spell(sample)},{ClassOf(sample)}")],
        _ => [OfTable("x,y,label", static sample => $"{Draw(sample).Next(99)}.{sample}1,{Draw(~sample).Next(99)}.5,{ClassOf(sample)}")],
    };

    public static byte[] Paint(int sample)
    {
        Random random = Draw(sample);
        return TestImages.Encode(16, 16, (_, _) => TestImages.Gray(random.Next(256)));
    }

    public static string WriteTar(string path, IEnumerable<(string Name, byte[] Content)> members)
    {
        using var tar = new TarWriter(File.Create(path));
        foreach ((string name, byte[] content) in members)
        {
            tar.WriteEntry(new UstarTarEntry(TarEntryType.RegularFile, name) { DataStream = new MemoryStream(content) });
        }

        return path;
    }

    private static Random Draw(int sample) => new((int)SplitMix64.Hash((ulong)sample));

    private static char ClassOf(int sample) => "ab"[sample % 2];

    private static string GroupOf(int sample) => $"g{sample / GroupSize}";

    private static string Spell(int sample)
    {
        Random random = Draw(sample);
        return string.Join(' ', Enumerable.Range(0, 6).Select(_ => random.GetString("aeiostnr", 4)));
    }

    private static SampleLayout OfTable(string header, Func<int, string> writeCells) => new("csv", (path, samples, withGroups) =>
    {
        IEnumerable<string> rows = samples.Select(sample => writeCells(sample) + (withGroups ? $",{GroupOf(sample)}" : ""));
        File.WriteAllLines($"{path}.csv", rows.Prepend(header + (withGroups ? ",site" : "")));
        return $"{path}.csv";
    });

    private static string WriteJsonLines(string path, int[] samples, bool withGroups)
    {
        File.WriteAllLines($"{path}.jsonl", samples.Select(sample => withGroups
            ? $$"""{"text": "{{Spell(sample)}}", "site": "{{GroupOf(sample)}}"}"""
            : $$"""{"text": "{{Spell(sample)}}"}"""));
        return $"{path}.jsonl";
    }

    private static string WriteDocuments(string path, int[] samples, bool withGroups)
    {
        Directory.CreateDirectory(path);
        foreach ((int at, int sample) in samples.Index()) File.WriteAllText($"{path}/{at}.txt", Spell(sample) + "\n");
        return path;
    }

    private static string WriteFolders(string path, int[] samples, bool withGroups)
    {
        foreach ((int at, int sample) in samples.Index())
        {
            TestImages.Save(Path.Combine(path, $"{ClassOf(sample)}", withGroups ? GroupOf(sample) : "", $"{at}.png"), Paint(sample));
        }

        return path;
    }

    private static string WriteBoxes(string path, int[] samples, bool withGroups)
    {
        foreach ((int at, int sample) in samples.Index())
        {
            string file = Path.Combine(path, withGroups ? GroupOf(sample) : "", $"{at}");
            TestImages.Save($"{file}.png", Paint(sample));
            File.WriteAllText($"{file}.txt", "0 0.5 0.5 0.75 0.75");
        }

        File.WriteAllText($"{path}/classes.txt", "thing");
        return path;
    }

    private static string WriteMasks(string path, int[] samples, bool withGroups)
    {
        byte[] mask = TestImages.Encode(16, 16, static (y, _) => TestImages.Gray(y / 8));
        foreach ((int at, int sample) in samples.Index())
        {
            string file = Path.Combine(path, withGroups ? GroupOf(sample) : "", $"{at}");
            TestImages.Save($"{file}.png", Paint(sample));
            TestImages.Save($"{file}_mask.png", mask);
        }

        return path;
    }

    private static string WriteShard(string path, int[] samples, bool withGroups)
    {
        List<(string, byte[])> members = [("padding.bin", new byte[StreamedBytes])];
        foreach ((int at, int sample) in samples.Index())
        {
            members.Add(($"{at}.png", Paint(sample)));
            members.Add(($"{at}.json", Encoding.UTF8.GetBytes($$"""{"label": "{{ClassOf(sample)}}", "site": "{{GroupOf(sample)}}"}""")));
        }

        return WriteTar($"{path}.tar", members);
    }
}
