using Skein.Data.Images;
using Skein.Data.Preprocessing;
using Skein.Data.Tests.Images;
using SkiaSharp;

namespace Skein.Data.Tests;

/// <summary>To show what a rank reads, some tests give it a copy of the data that is spoiled outside its share.</summary>
public sealed class SharedReadingTests : TableTest
{
    [Theory]
    [InlineData(2, "y")]
    [InlineData(3, "size")]
    [InlineData(9, "y")]
    public async Task Ranks_fit_the_preprocessing_of_one_process(int ranks, string target)
    {
        string[] colors = ["red", "green", ""];
        var random = new Random(3);
        string path = Write(string.Join('\n', Enumerable.Range(0, 300).Select(row => string.Join(
            ',', row, random.Next(1000) / 10.0, colors[random.Next(3)], $"2024-0{random.Next(1, 10)}-1{random.Next(10)}",
            $"w{random.Next(30)} and w{random.Next(30)} too", row % 3 == 0, row % 3 == 0 ? "yes" : "no"))
            .Prepend("id,size,color,day,note,leak,y")));
        var alone = new PreparedTable(Table.Open(path), new TableTask(target));

        PreparedTable[] tables = await RunAsync(ranks, (_, group) => new PreparedTable(Table.Open(path), new(target) { Group = group }));

        foreach (PreparedTable table in tables)
        {
            Assert.Equal(alone.Preprocessor.ToJson().ToJsonString(), table.Preprocessor.ToJson().ToJsonString());
            Assert.Equal(alone.Profile.Columns, table.Profile.Columns);
            Assert.Equal([.. alone.Notices, .. alone.Warnings], [.. table.Notices, .. table.Warnings]);
            Assert.Equal(
                alone.Read().SelectMany(static batch => batch.Rows.Features), table.Read().SelectMany(static batch => batch.Rows.Features));
        }
    }

    [Fact]
    public async Task A_bad_cell_in_one_share_is_the_error_of_all_ranks()
    {
        string path = Write(string.Join(
            '\n', Enumerable.Range(0, 50).Select(static row => $"{row % 7},{(row == 9 ? "oops" : row)},{row % 2}").Prepend("a,b,y")));

        InvalidDataException[] errors = await RunAsync(
            2, (_, group) => Assert.Throws<InvalidDataException>(() => new PreparedTable(Table.Open(path), new("y") { Group = group })));

        Assert.All(errors, static error => Assert.Contains("line 11, column 'b'", error.Message, StringComparison.Ordinal));
    }

    [Fact]
    public async Task A_rank_decodes_only_its_own_images_and_receives_the_others()
    {
        var task = new ImageTask { SkipBadImages = true };
        var alone = new PreparedImages(Copy(-1), task);

        foreach (PreparedImages images in await RunAsync(2, (rank, group) => new PreparedImages(Copy(rank), task with { Group = group })))
        {
            Assert.Equal(alone.Preprocessing.ToJson().ToJsonString(), images.Preprocessing.ToJson().ToJsonString());
            Assert.Equal(alone.Training.Classes, images.Training.Classes);
            Assert.Equal(Pixels(alone.Training), Pixels(images.Training));
            Assert.Contains("skipped 1 ", Assert.Single(images.Notices), StringComparison.Ordinal);
        }

        string Copy(int rank)
        {
            for (int image = 0; image < 20; image++)
            {
                byte[] content = TestImages.Encode(4, 4, (y, x) => new SKColor((byte)(10 * image), (byte)(50 * y), (byte)(50 * x)));
                Write(image == 13 || image / 10 == 1 - rank ? [1, 2, 3] : content, $"{rank}/class{image / 10}/{image}.png");
            }

            return Path.Join(Folder, $"{rank}");
        }

        static IEnumerable<byte> Pixels(LabeledImages images) => Enumerable.Range(0, images.Classes.Count).SelectMany(index =>
        {
            var pixels = new byte[4 * 4 * 3];
            images.Read(index, pixels);
            return pixels;
        });
    }

    private static Task<T[]> RunAsync<T>(int ranks, Func<int, ReadingGroup, T> body) =>
        Task.Run(() => ThreadGroup.Run(ranks, group => body(group.Rank, group)));
}
