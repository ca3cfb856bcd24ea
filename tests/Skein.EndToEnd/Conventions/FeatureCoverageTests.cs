using Skein.EndToEnd.Cloud;
using Skein.EndToEnd.Packages;
using Skein.EndToEnd.Platforms;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>Plain <c>.ci/run</c> has an end-to-end test of every feature, although it leaves out the long tests.</summary>
[Trait("Tier", "Quick")]
public sealed class FeatureCoverageTests
{
    // The classes that may have only long tests, each with its reason.
    private static readonly Dictionary<Type, string> Excused = new()
    {
        [typeof(ArmTests)] = "It publishes a program and emulates another processor. Skein.Export.Tests runs the same code on x64.",
        [typeof(BucketTests)] = $"{nameof(RemoteRunTests)} also resumes from checkpoints in a bucket.",
        [typeof(ClockTests)] = $"It repeats {nameof(TraceTests)} on a slow network with a wrong clock.",
        [typeof(ElasticChaosTests)] = $"It combines faults. {nameof(ElasticTests)} and {nameof(ElasticNodesTests)} have single ones.",
        [typeof(LossyNetworkTests)] = $"It repeats {nameof(SeveralNodesTests)} on a network that loses packets.",
        [typeof(PublishedProgramTests)] = $"Its tests run the trimmer or the AOT compiler. {nameof(ProgramFromPackagesTests)} only builds.",
        [typeof(StreamedDataTests)] = "Skein.Cli.Tests streams tables with the same commands, in process.",
    };

    // Tests on Wine and on GPUs repeat features on another platform. Plain CI runs only those that also have the second trait.
    private static readonly Dictionary<string, string> SmokeTraits =
        new() { ["Platform=Wine"] = "Smoke=Wine", ["Device=Gpu"] = "Smoke=Gpu" };

    [Fact]
    public async Task Only_the_excused_classes_have_no_test_in_plain_CI()
    {
        List<DeclaredTest> tests = await DeclaredTest.ListAsync(DeclaredTest.Classes);

        Type[] absent =
        [
            .. from test in tests
               where !test.Traits.Overlaps(SmokeTraits.Keys)
               group test by test.Class into ofClass
               where ofClass.All(static test => test.IsLong)
               select ofClass.Key,
        ];

        string[] unexcused = [.. absent.Except(Excused.Keys).Select(static type => type.Name)];
        Assert.True(unexcused.Length == 0, $"{string.Join(", ", unexcused)}: every test has Duration=Long. Add a cheap one that does not");
        string[] stale = [.. Excused.Keys.Except(absent).Select(static type => type.Name)];
        Assert.True(stale.Length == 0, $"{string.Join(", ", stale)}: plain CI runs a test of the class. Remove it from {nameof(Excused)}");
    }

    [Fact]
    public async Task Plain_CI_has_a_smoke_test_on_every_other_platform()
    {
        List<DeclaredTest> tests = await DeclaredTest.ListAsync(DeclaredTest.Classes);

        Assert.All(SmokeTraits.Values, smoke => Assert.Contains(tests, test => test.Traits.Contains(smoke) && !test.IsLong));
    }

    [Fact]
    public async Task A_test_has_the_traits_of_its_base_class_its_method_and_its_row()
    {
        List<DeclaredTest> tests = await DeclaredTest.ListAsync([typeof(Derived)]);

        string[] expected =
        [
            "Inherited: Base=1 Class=1",
            "Rows: Base=1 Class=1 Inline=1 Method=1",
            "Rows: Base=1 Class=1 Member=1 Method=1",
            "Rows: Base=1 Class=1 Member=1 Method=1 Row=1",
        ];
        IEnumerable<string> found = tests.Select(static test => $"{test.Method}: {string.Join(' ', test.Traits.Order())}");
        Assert.Equal(expected, found.Order(StringComparer.Ordinal));
    }

#pragma warning disable xUnit1000, CA1822 // These classes are only inspected, so they are hidden from the runner.
    [Trait("Base", "1")]
    private abstract class Base
    {
        [Fact]
        public void Inherited()
        {
        }
    }

    [Trait("Class", "1")]
    private sealed class Derived : Base
    {
        public static TheoryData<int> Numbers => [new TheoryDataRow<int>(2), new TheoryDataRow<int>(3).WithTrait("Row", "1")];

        [Theory]
        [Trait("Method", "1")]
        [InlineData(1, Traits = ["Inline", "1"])]
        [MemberData(nameof(Numbers), Traits = ["Member", "1"])]
        public void Rows(int number) => Assert.NotEqual(0, number);
    }
#pragma warning restore xUnit1000, CA1822
}
