using System.Text;
using System.Text.Json;
using Skein.Data.Detection.Annotations;

namespace Skein.Data.Tests.Detection;

public sealed class CocoFileTests : IDisposable
{
    private const string Lists = """ "images": [{"id": "7", "file_name": "a.png"}], "categories": [{"id": 1, "name": "Löwe"}] """;

    private readonly string root = Directory.CreateTempSubdirectory("skein-coco-").FullName;

    public void Dispose() => Directory.Delete(root, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    public void Items_of_any_size_equal_those_of_the_whole_document()
    {
        var random = new Random(1);
        string[] items = [.. Enumerable.Range(0, 40_000).Select(Create)];
        byte[] json = Encoding.UTF8.GetBytes($"{{\"list\": [{string.Join(" ,\r\n", items)}], \"last\": 12}}\n");
        List<string> read = [];

        JsonItems.Read(new MemoryStream(json), (_, item) =>
        {
            read.Add(item.Value.GetRawText());
            Assert.Equal(read[^1], Encoding.UTF8.GetString(json, (int)item.Offset, item.Length));
        });

        Assert.Equal([.. items, "12"], read);

        string Create(int index) => (index % 3) switch
        {
            0 => JsonSerializer.Serialize(new { points = new int[index == 30_000 ? 100_000 : random.Next(9)] }),
            1 => $"\"ü\\\"]{index}\"",
            _ => $"{random.Next()}",
        };
    }

    [Fact]
    public void Polygons_take_no_memory_and_annotations_may_precede_their_images()
    {
        string item = JsonSerializer.Serialize(new { segmentation = new int[10_000], image_id = 7, category_id = 1, area = 5 });
        string json = $"{{\"annotations\": [{string.Join(',', Enumerable.Repeat(item, 200))}], {Lists}}}";
        CocoFile file = Write(json);
        long before = GC.GetAllocatedBytesForCurrentThread();

        CocoContents<string> contents = file.Read(static annotation => annotation.Text("area"));

        Assert.InRange(GC.GetAllocatedBytesForCurrentThread() - before, 0, json.Length / 2);
        Assert.Equal(Enumerable.Repeat(("Löwe", "5"), 200), contents.Images.Single().Objects.Select(static one => (one.Label, one.Shape)));
    }

    [Theory]
    [InlineData("""[{"id": 3, "image_id": 8, "category_id": 1}]}""", "annotation 3: its image_id '8'")]
    [InlineData("""[{"id": "x", "image_id": 7, "category_id": 2}]}""", "annotation x: its category_id '2'")]
    [InlineData("[null]}", "annotation number 1:")]
    [InlineData("{}}", "lacks the list 'annotations'")]
    [InlineData("""[{"id": 3, "ima""", "not a valid COCO file")]
    [InlineData("[]", "not a valid COCO file")]
    [InlineData("[]} {}", "not a valid COCO file")]
    public void Damage_is_named(string annotations, string expected)
    {
        CocoFile file = Write($"{{{Lists}, \"annotations\": {annotations}");

        Assert.Contains(expected, Assert.Throws<InvalidDataException>(() => file.Read(static _ => 0)).Message);
    }

    private CocoFile Write(string json)
    {
        File.WriteAllText(Path.Combine(root, "all.json"), json);
        return Assert.Single(CocoFile.Find(new(root, new(skipBad: false))));
    }
}
