using Skein.Core.Compression;
using Skein.TestKit;
using Skein.Training.Compression;

namespace Skein.Training.Tests.Compression;

public class CompressionMethodTests
{
    [Fact]
    public void The_guides_table_lists_exactly_the_methods()
    {
        IEnumerable<string> rows = File.ReadLines(Repository.PathOf("docs/scale/slow-networks.md"))
            .SkipWhile(static line => !line.StartsWith("| `--compression` |", StringComparison.Ordinal))
            .TakeWhile(static line => line.StartsWith('|')).Skip(2);
        IEnumerable<string> documented = rows.SelectMany(static row => row.Split('|')[1].Split(','))
            .Select(static text => CompressionSpec.Parse(text.Trim(' ', '`')).Name);
        IEnumerable<string> methods = CompressionMethod.All.Select(static method => method.Name).Except(["none"]);
        Assert.Equal(methods.Order(StringComparer.Ordinal), documented.Order(StringComparer.Ordinal));
    }

    [Theory]
    [InlineData("none")]
    [InlineData("powersgd")]
    [InlineData("signsgd:majority")]
    [InlineData("auto")]
    public void Only_codecs_that_need_no_all_reduce_are_offered_for_single_messages(string method)
    {
        Assert.Contains(method, CompressionMethod.Choices, StringComparison.Ordinal);
        Assert.DoesNotContain(method, CompressionMethod.PointToPointChoices, StringComparison.Ordinal);
    }
}
