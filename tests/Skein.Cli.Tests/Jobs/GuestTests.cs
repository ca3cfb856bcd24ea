using System.Collections;
using System.Collections.Concurrent;
using System.Diagnostics.Metrics;
using System.Diagnostics.Tracing;
using Skein.Cli.Tests.Faults;
using Skein.Data.Prediction;
using Skein.Export;
using Skein.TestKit;
using TorchSharp;

namespace Skein.Cli.Tests;

/// <summary>A job leaves the process of its host as it has found it.</summary>
[Trait("Tier", "Full")]
[Collection(nameof(RunsAlone))]
public sealed class GuestTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-guest-").FullName;

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("mlp")]
    [InlineData("trees")]
    public async Task Training_and_exporting_change_no_random_number_or_variable_and_force_no_collection(string name)
    {
        torch.random.manual_seed(77).Dispose();
        float expected = Draw();
        torch.random.manual_seed(77).Dispose();
        string[] variables = ListVariables();
        using var collections = new ForcedCollections();

        using (TableModel model = await new JobRunner().TrainAsync(Claim.All, Job(name, "run"), Token))
        {
            await ModelExporter.ExportAsync(model.Path, Path.Combine(folder, "model.onnx"));
        }

        Assert.Equal(expected, Draw());
        Assert.Equal(variables, ListVariables());
        Assert.Equal(0, await collections.CountAsync());
    }

    [Fact]
    public async Task Concurrent_jobs_report_their_own_losses_until_they_end()
    {
        ConcurrentDictionary<string, double> gauge = new(), lastLoss = new();
        using var listener = new MeterListener();
        listener.InstrumentPublished = static (instrument, to) =>
        {
            if (instrument.Name == "skein.training.loss") to.EnableMeasurementEvents(instrument);
        };
        listener.SetMeasurementEventCallback<double>((_, value, tags, _) =>
        {
            if (tags is [{ Key: "skein.run", Value: string run }]) gauge[run] = value;
        });
        listener.Start();
        using var bothAtStepThree = new Barrier(2, _ => listener.RecordObservableInstruments());
        torch.random.manual_seed(77).Dispose();
        float expected = Draw();
        torch.random.manual_seed(77).Dispose();

        await Task.WhenAll(TrainAsync(Job("trees", "first")), TrainAsync(Job("trees", "second") with { Target = "Amount" }));

        Assert.Equal(lastLoss.OrderBy(static run => run.Key), gauge.OrderBy(static run => run.Key));
        Assert.Equal(2, gauge.Values.Distinct().Count());
        gauge.Clear();
        listener.RecordObservableInstruments();
        Assert.Empty(gauge);
        Assert.Equal(expected, Draw());

        async Task TrainAsync(JobSpec job)
        {
            var runner = new JobRunner { Progress = new Watch(Meet) };
            (await runner.TrainAsync(Claim.All, job, Token)).Dispose();

            void Meet(JobProgress step)
            {
                if (step.Step != 3) return;
                lastLoss[job.RunDirectory!] = step.Loss;
                Assert.True(bothAtStepThree.SignalAndWait(TimeSpan.FromMinutes(1), Token));
            }
        }
    }

    [Fact]
    public async Task The_log_ends_with_the_score()
    {
        ConcurrentQueue<string> log = new();
        var runner = new JobRunner { Logger = new LineWatch(log.Enqueue) };

        using TableModel model = await runner.TrainAsync(Claim.All, Job("trees", "run"), Token);

        MessageAssert.Names($"{model.Path}…finished…auc {MetricTable.Text(model.Summary!.TestMetrics!["auc"])}", log.Last());
    }

    [Fact]
    public async Task The_log_of_a_failed_job_ends_with_its_failure()
    {
        ConcurrentQueue<string> log = new();
        var runner = new JobRunner { Logger = new LineWatch(log.Enqueue) };
        JobSpec diverging = Job("mlp", "run") with { LearningRate = 1e30, Optimizer = "sgd", MaxSteps = 100, Epochs = 100 };

        await Assert.ThrowsAsync<JobFailedException>(() => runner.TrainAsync(Claim.All, diverging, Token));

        MessageAssert.Names("has failed", log.Last());
    }

    private static float Draw()
    {
        using torch.Tensor number = torch.rand(1);
        return number.item<float>();
    }

    private static string[] ListVariables() =>
        [.. Environment.GetEnvironmentVariables().Cast<DictionaryEntry>().Select(static entry => $"{entry.Key}={entry.Value}").Order()];

    private JobSpec Job(string model, string run) =>
        new() { Target = "Fraud", Model = model, MaxSteps = 10, RunDirectory = Path.Combine(folder, run) };

    private sealed class Watch(Action<JobProgress> see) : IProgress<JobProgress>
    {
        public void Report(JobProgress value) => see(value);
    }

    /// <summary>Counts the collections that code has asked for, from the runtime's events.</summary>
    private sealed class ForcedCollections : EventListener
    {
        private const EventKeywords CollectorEvents = (EventKeywords)1;

        // The runtime's reasons Induced, InducedNotForced, InducedLowMemory, InducedCompacting and InducedAggressive.
        private static readonly uint[] Induced = [1, 7, 9, 10, 17];

        private readonly ConcurrentDictionary<uint, uint> reasons = new();
        private readonly TaskCompletionSource hasSeenLast = new(TaskCreationOptions.RunContinuationsAsynchronously);
        private volatile uint last = uint.MaxValue;

        /// <summary>Events arrive late but in order, so this forces one more collection, and waits for its event.</summary>
        public async Task<int> CountAsync()
        {
            last = (uint)GC.CollectionCount(0) + 1;
            GC.Collect(0);
            await hasSeenLast.Task.WaitAsync(TimeSpan.FromMinutes(1), Token);
            return reasons.Count(collection => collection.Key < last && Induced.Contains(collection.Value));
        }

        protected override void OnEventSourceCreated(EventSource eventSource)
        {
            if (eventSource.Name == "Microsoft-Windows-DotNETRuntime") EnableEvents(eventSource, EventLevel.Informational, CollectorEvents);
        }

        protected override void OnEventWritten(EventWrittenEventArgs eventData)
        {
            if (eventData is not { EventName: "GCStart_V2", Payload: [uint number, _, uint reason, ..] }) return;
            reasons[number] = reason;
            if (number >= last) hasSeenLast.TrySetResult();
        }
    }
}
