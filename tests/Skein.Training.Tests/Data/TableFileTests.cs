using Skein.TestKit;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Samples in text files.</summary>
public sealed class TableFileTests : IDisposable
{
    private readonly string path = Path.GetTempFileName();

    public void Dispose() => File.Delete(path);

    [Fact]
    public void Columns_become_features_and_labels()
    {
        using InMemoryDataset classes = Read("a,label,b", "1,0,2.5", "-3e1,2, 4", "");
        Assert.Equal([1, 2.5f, -30, 4], classes.Features.data<float>().ToArray());
        Assert.Equal([0, 2], classes.Labels.data<long>().ToArray());

        using InMemoryDataset images = Read("p1,p2,p3,p4,label", "1,2,3,4,0.5");
        Assert.Equal([1, 4], images.Features.shape);
        Assert.Equal(ScalarType.Float32, images.Labels.dtype);
        using InMemoryDataset shaped = TableFile.Read(path, shape: [1, 2, 2]);
        Assert.Equal([1, 1, 2, 2], shaped.Features.shape);
    }

    [Theory]
    [InlineData("no column 'label'", "a,b", "1,2")]
    [InlineData("line 3…'x'", "a,label", "1,2", "x,0")]
    [InlineData("line 2…3 columns…2", "a,label", "1,2,3")]
    [InlineData("no data", "a,label")]
    public void What_is_no_table_is_refused_with_the_line(string message, params string[] lines) =>
        MessageAssert.Names(message, Assert.Throws<InvalidDataException>(() => Read(lines)).Message);

    private InMemoryDataset Read(params string[] lines)
    {
        File.WriteAllLines(path, lines);
        return TableFile.Read(path);
    }
}
