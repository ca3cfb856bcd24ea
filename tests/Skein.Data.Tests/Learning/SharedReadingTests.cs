using Skein.Data.Images;
using Skein.Data.Preprocessing;
using Skein.Data.Storage;
using Skein.Data.Tests.Images;

namespace Skein.Data.Tests;

/// <summary>Ranks that prepare data together, against one process.</summary>
public sealed class SharedReadingTests : TableTest
{
    [Theory]
    [InlineData(2, "y")]
    [InlineData(3, "size")]
    [InlineData(9, "y")]
    [Trait("Tier", "Full")]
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
        var reads = new int[2];

        ScannedImage[][] ranks = await RunAsync(2, (rank, group) =>
        {
            ImageEntry[] listed = [.. Enumerable.Range(0, 20).Select(shade => new ImageEntry($"{Folder}/{shade}.png", "a", () =>
            {
                Interlocked.Increment(ref reads[rank]);
                return TestImages.Encode(1, 1, (_, _) => TestImages.Gray(shade));
            }))];
            return new ImageScan(new(1, 1, 3), keep: true, skipBad: false, group).Run(ImageShares.Assign(listed, Folder, group), []);
        });

        Assert.Equal([10, 10], reads);
        Assert.All(ranks, static images => Assert.Equal(Enumerable.Range(0, 20), images.Select(static image => (int)image.Pixels![0])));
    }

    private static Task<T[]> RunAsync<T>(int ranks, Func<int, ReadingGroup, T> body) =>
        Task.Run(() => ThreadGroup.Run(ranks, group => body(group.Rank, group)));
}
