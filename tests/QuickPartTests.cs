namespace Skein.TestKit;

/// <summary>Plain <c>.ci/run</c> runs every test of <c>./test</c>.</summary>
/// <remarks>Every test project compiles this file, and so checks its own tests.</remarks>
[Trait("Tier", "Quick")]
public sealed class QuickPartTests
{
    private const string Slow = "Tier=Full";

    [Fact]
    public async Task No_quick_test_is_long()
    {
        // An end-to-end test is quick only if it says so, and any other test unless it has the trait for slow tests.
        bool isEndToEnd = typeof(QuickPartTests).Assembly.GetName().Name == "Skein.EndToEnd";
        List<DeclaredTest> tests = await DeclaredTest.ListAsync(DeclaredTest.Classes, skippedTrait: isEndToEnd ? "" : Slow);

        string[] longTests = [.. tests.Where(test => test.IsLong && IsQuick(test)).Select(static test => $"{test}").Distinct()];

        string remedy = isEndToEnd ? "remove either Duration=Long or Tier=Quick" : $"remove Duration=Long, or add {Slow}";
        Assert.True(longTests.Length == 0, $"./test runs these tests, but plain CI does not ({remedy}):\n{string.Join('\n', longTests)}");

        bool IsQuick(DeclaredTest test) => isEndToEnd ? test.Traits.Contains("Tier=Quick") : !test.Traits.Overlaps([Slow, "Needs=Gpu"]);
    }
}
