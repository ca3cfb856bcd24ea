using Skein.Core.Chaos;
using Skein.TestKit;

namespace Skein.Collectives.Tests.Chaos;

public sealed class FaultPlanTests : IDisposable
{
    private const int Ranks = 5;

    private readonly string directory = Directory.CreateTempSubdirectory("skein-faults-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData(" ; ", "kill:every=30s")]
    [InlineData("explode:at=1s", "'explode'…kill, stop, slow, partition, corrupt, disk-full")]
    [InlineData("kill", "'kill'…no trigger…every=30s, at=10s, step=40")]
    [InlineData("stop:at=1s,every=2s", "'stop:at=1s,every=2s'…more than one…every=30s, at=10s")]
    [InlineData("stop:step=4", "'stop:step=4'…step=…every=, at=, for=, rank=")]
    [InlineData("kill:30s", "'kill:30s'…'30s'…NAME=VALUE")]
    [InlineData("kill:at=1s,at=2s", "'kill:at=1s,at=2s'…at=")]
    [InlineData("kill:at=3", "'kill:at=3'…at=3…ms, s or min…at=10s")]
    [InlineData("stop:at=1s", "'stop:at=1s'…for=…for=10s")]
    [InlineData("slow:rank=1", "'slow:rank=1'…factor=…factor=3")]
    [InlineData("slow:every=9s,factor=2", "'slow:every=9s,factor=2'…for=…for=10s")]
    [InlineData("slow:factor=0.5", "'slow:factor=0.5'…factor=0.5…1…1000…factor=3")]
    [InlineData("stop:every=5s,for=5s", "'stop:every=5s,for=5s'…for=5s…every=5s")]
    [InlineData("kill:at=1s,rank=5", "'kill:at=1s,rank=5'…rank=5…0…4…rank=0")]
    [InlineData("corrupt:step=0", "'corrupt:step=0'…step=0…1…step=40")]
    public void What_is_no_fault_is_shown_with_what_to_write(string text, string message) =>
        MessageAssert.Names(message, Assert.Throws<FormatException>(() => FaultPlan.Parse(text, 0, Ranks)).Message);

    [Fact]
    public void Faults_follow_from_the_seed_and_fall_into_their_periods()
    {
        const string Text = "kill:every=30s; stop:every=60s,for=10s; partition:every=2min,for=90s";
        (double Period, double Length)[] rules = [(30, 0), (60, 10), (120, 90)];
        var seen = new HashSet<string>();
        for (long seed = 0; seed < 200; seed++)
        {
            Fault[][] faults = Draw(Text, seed);
            Assert.Equal(faults, Draw(Text, seed));
            Assert.Equal(faults, Draw($"{Text}; corrupt:step=3", seed)[..3]);
            // Whoever is named, the times stay.
            Assert.Equal(Times(faults), Times(Draw("kill:every=30s,rank=2", seed)));
            seen.Add(string.Join(' ', faults[0].Select(static fault => $"{fault.At} {fault.Rank}")));
            foreach ((Fault[] drawn, (double period, double length)) in faults.Zip(rules))
            {
                for (int i = 0; i < drawn.Length; i++)
                {
                    Assert.InRange(drawn[i].At.TotalSeconds, (i + 0.5) * period, ((i + 1.5) * period) - length);
                    Assert.InRange(drawn[i].Rank!.Value, 0, Ranks - 1);
                }
            }
        }

        Assert.Equal(200, seen.Count);
        Assert.Equal(Ranks, Draw(Text, 7)[0].Select(static fault => fault.Rank).Distinct().Count());
    }

    [Fact]
    public async Task Every_fault_is_a_whole_line_whoever_writes()
    {
        FaultPlan plan = FaultPlan.Parse("slow:factor=2", 0, Ranks);
        Fault fault = plan.Draw()[0].Single();
        await Task.WhenAll(Enumerable.Range(0, 8).Select(rank => Task.Run(() =>
        {
            for (int i = 0; i < 200; i++) plan.Log(directory, fault with { Step = i }, rank, new string('x', 50 * rank));
        })));
        for (int rank = 0; rank < 8; rank++)
        {
            Assert.True(FaultPlan.IsLogged(directory, fault with { Step = 199 }, rank));
            Assert.False(FaultPlan.IsLogged(directory, fault with { Step = 200 }, rank));
        }

        Assert.Equal(1600, File.ReadLines(Path.Combine(directory, FaultPlan.LogName)).Count());
    }

    private static IEnumerable<TimeSpan> Times(Fault[][] faults) => faults[0].Select(static fault => fault.At);

    private static Fault[][] Draw(string text, long seed) =>
        [.. FaultPlan.Parse(text, seed, Ranks).Draw().Select(static faults => faults.Take(20).ToArray())];
}
