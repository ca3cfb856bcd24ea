using System.Diagnostics;
using Skein.Collectives.Operations;
using Skein.Collectives.Primitives;
using Skein.Collectives.Recording;

namespace Skein.Collectives.Tests.Recording;

/// <summary>What a process writes into its trace, and what others read of it.</summary>
public sealed class TraceLogTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-trace-").FullName;

    private string First => Path.Combine(directory, "rank-3.trace");

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public void What_comes_before_the_first_step_and_in_the_asked_ones_is_kept()
    {
        TraceLog trace = Open("steps=2..3");
        trace.Add(
            new CallSignature { Code = CollectiveCode.Barrier, Type = ElementType.UInt8, Sequence = 7 }, "world\t1\t3,4", false, 100, 50);
        for (int step = 1; step <= 5; step++)
        {
            long began = Stopwatch.GetTimestamp();
            trace.Add(TraceKind.Forward, $"layer {step}", began);
            trace.Count("tensors", step);
            trace.EndStep();
        }

        trace.Flush();
        RankTrace read = Assert.Single(RankTrace.ReadAll(directory));
        Assert.Equal((3, Environment.ProcessId), (read.Rank, read.ProcessId));
        TraceEvent barrier = read.Events[0];
        Assert.Equal(
            (TraceKind.Communication, "Barrier", 7, 100, 150),
            (barrier.Kind, barrier.Name, barrier.Number, barrier.Began, barrier.Ended));
        Assert.Equal(("world", 1), (barrier.Group!.Name, barrier.Group.Generation));
        Assert.Equal([3, 4], barrier.Group.Processes);
        // The first step is under way before anybody knows.
        Assert.Equal(["layer 1", "layer 2", "layer 3"], Of(TraceKind.Forward).Select(static part => part.Name));
        Assert.Equal([2, 3], Of(TraceKind.Step).Select(static step => step.Number));
        Assert.Equal([1, 2, 3], Of(TraceKind.Counter).Where(static part => part.Name == "tensors").Select(static part => part.Number));
        Assert.All(Of(TraceKind.Step).Zip(Of(TraceKind.Forward).Skip(1)), static pair =>
        {
            Assert.InRange(pair.Second.Began, pair.First.Began, pair.First.Ended);
            Assert.Equal(pair.First.Thread, pair.Second.Thread);
        });

        IEnumerable<TraceEvent> Of(TraceKind kind) => read.Events.Where(part => part.Kind == kind);
    }

    [Fact]
    public void A_process_that_takes_the_place_of_another_adds_its_own_and_what_is_cut_is_left_out()
    {
        Write("one");
        long length = new FileInfo(First).Length;
        Write("two");
        Assert.Equal(["one", "two"], RankTrace.Read(First).Select(static process => Assert.Single(process.Events).Name));
        Cut(new FileInfo(First).Length - 1);
        Assert.Equal([1, 0], RankTrace.Read(First).Select(static process => process.Events.Count));
        Cut(length);
        Assert.Single(RankTrace.Read(First));

        void Cut(long bytes)
        {
            using var file = new FileStream(First, FileMode.Open, FileAccess.Write, FileShare.ReadWrite);
            file.SetLength(bytes);
        }

        void Write(string name)
        {
            TraceLog trace = Open("steps=1..9");
            trace.Add(TraceKind.Other, name, Stopwatch.GetTimestamp());
            trace.Flush();
        }
    }

    [Theory]
    [InlineData("")]
    [InlineData("something else that is long enough")]
    public void What_is_no_trace_is_named(string content)
    {
        File.WriteAllText(First, content);
        string? told = null;
        Assert.Empty(RankTrace.ReadAll(directory, message => told = message));
        Assert.StartsWith(First, told, StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("10..20")]
    [InlineData("steps=0..5")]
    [InlineData("steps=7..5")]
    [InlineData("steps=5")]
    public void Other_words_for_steps_are_refused(string text) =>
        Assert.EndsWith(
            "as in steps=100..120", Assert.Throws<FormatException>(() => TraceSteps.Parse(text)).Message, StringComparison.Ordinal);

    [Fact]
    public void Without_a_launcher_that_wants_it_nothing_is_written()
    {
        var trace = new TraceLog(static _ => null);
        trace.Add(TraceKind.Other, "nothing", Stopwatch.GetTimestamp());
        trace.EndStep();
        Assert.False(trace.IsAsked || trace.IsOn);
        Assert.Empty(Directory.GetFiles(directory));
    }

    private TraceLog Open(string steps) => new(name => name switch
    {
        TraceLog.Variable => steps,
        "SKEIN_RUN_DIR" => directory,
        "RANK" => "3",
        _ => null,
    });
}
