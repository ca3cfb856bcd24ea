using System.Runtime.InteropServices;
using System.Text.Json;
using Skein.Core.Platform;
using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Schemas;
using Skein.Workloads;
using Skein.Workloads.Tables;
using Skein.Workloads.Tables.Streaming;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trained;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary>Two tasks that only this file defines: one that takes gradient steps, and one that takes none.</summary>
public sealed class NewTaskTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-new-task-").FullName;

    public NewTaskTests() => Register();

    /// <summary>A worker reads this property because of <c>--workloads</c>, and so learns of the tasks.</summary>
    public static Workload Registration
    {
        get
        {
            Register();
            return Workload.All[0];
        }
    }

    internal static JobRunner Runner { get; } = new()
    {
        Command = ["dotnet", typeof(SkeinCommand).Assembly.Location, "--workloads", typeof(NewTaskTests).Assembly.Location],
    };

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("train DATA --target place --model squares --epochs 40")]
    [InlineData("federated simulate DATA --schema SCHEMA --model squares --clients 3 --rounds 12 --learning-rate 0.2")]
    public async Task A_new_task_trains_centrally_or_federated_and_predicts(string command)
    {
        // No linear model separates the middle of a range from its ends.
        string[] rows = [.. Enumerable.Range(0, 120).Select(static row => (row % 3, row / 3) switch
        {
            (0, var step) => $"{-100 - step},end",
            (1, var step) => $"{step - 20},middle",
            (_, var step) => $"{100 + step},end",
        })];
        (string data, string schema) = (TaskSamples.Lines(folder, "data.csv", ["x,place", .. rows]), Path.Combine(folder, "schema.json"));
        DataSchema.Infer(Table.Open(data), new("place")).Save(schema);

        string[] words = [.. command.Split(' ').Select(word => word switch { "DATA" => data, "SCHEMA" => schema, _ => word })];
        await JsonAsync([.. words, "--run-dir", Run]);

        Assert.Equal("squares", ModelFolder.Describe(Run).Architecture.Workload);
        Assert.Equal(rows.Select(static row => row.Split(',')[1]), await LabelsAsync(data));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_learner_saves_when_terminated_resumes_on_other_workers_and_predicts()
    {
        var job = new JobSpec { Workload = TaskSamples.Table(folder), Target = "label", Model = "means", RunDirectory = Run };
        await File.WriteAllTextAsync(job.Workload + ClassMeans.StopMark, "", TestContext.Current.CancellationToken);

        JobResult stopped = await Runner.RunAsync(job with { Workers = 2 }, TestContext.Current.CancellationToken);
        TrainSummary resumed = await TrainAsync(job with { Resume = true });

        Assert.Equal((75, 2, 4), (stopped.ExitCode, resumed.ResumedFromStep, resumed.Steps));
        Assert.Equal(File.ReadLines(job.Workload).Skip(1).Select(static row => row[^1..]), await LabelsAsync(job.Workload));
        Assert.Equal((1, 0.25), (resumed.TestMetrics!["accuracy"], resumed.BaselineMetrics!["accuracy"]));
        Assert.Matches(@"^Trained a model \(means\).* in [\d.]+ s\.\n\n16 held-out rows", resumed.ForPeople());
        EncodedRows[] expected = TrainingRowsOf(job.Workload);
        using var model = TrainedModel.Load(Run);
        float[] means = [.. ((Linear)model.Module).weight.data<float>()];
        Assert.All(Enumerable.Range(0, 8), at =>
            Assert.Equal(expected.Where(row => row.Targets[0] == at / 2).Average(row => row.Features[at % 2]), means[at], 1e-6));
    }

    [Theory]
    [InlineData("--learning-rate 0.1", "--learning-rate")]
    [InlineData("--workers 2 --strategy sharded", "--strategy sharded", "; --workers divides its rows")]
    [InlineData("--image-size 8", "--image-size")]
    public Task A_learner_refuses_options_that_it_would_ignore(string options, string refused, string end = "") => InProcess.RefusesAsync(
        $"{refused} does not apply to …: the mean of each class is computed{end}",
        ["train", TaskSamples.Table(folder), "--target", "label", "--model", "means", .. options.Split(' ')]);

    internal static void Register()
    {
        if (TaskRegistry.All[0] is not SquaresTask) TaskRegistry.All = [new SquaresTask(), new ClassMeansTask(), .. TaskRegistry.All];
    }

    internal static async Task<TrainSummary> TrainAsync(JobSpec job)
    {
        JobResult result = await Runner.RunAsync(job, TestContext.Current.CancellationToken);
        Assert.True(result.ExitCode == 0, result.Failure);
        return result.Summary!;
    }

    internal static async Task<JsonElement> JsonAsync(params string[] arguments)
    {
        (int code, string[] output, string[] errors) = await InProcess.RunAsync([.. arguments, "--json"]);
        Assert.True(code == 0, string.Join('\n', errors));
        return JsonElement.Parse(output[^1]);
    }

    private static EncodedRows[] TrainingRowsOf(string data) =>
    [
        .. from batch in new PreparedTable(Table.Open(data), new("label")).Read()
           from row in Enumerable.Range(0, batch.IsHeldOut.Length)
           where !batch.IsHeldOut[row]
           select new EncodedRows(batch.Rows.Features[(2 * row)..((2 * row) + 2)], [batch.Rows.Targets[row]]),
    ];

    private async Task<IEnumerable<string>> LabelsAsync(string data)
    {
        string output = Path.Combine(folder, "predictions.csv");
        await JsonAsync("predict", Run, data, "--output", output);
        return File.ReadLines(output).Skip(1).Select(static line => line.Split(',')[0]);
    }

    private sealed class SquaresTask : RowTask
    {
        public override TaskTraits Traits { get; } = TraitsOf("squares", "a linear model also sees the squares of the columns");

        public override bool Claims(TaskOptions options) => options.Model == Name;

        public override Workload Check(TaskOptions options) => new()
        {
            Name = Name,
            Description = Traits.Summary,
            Models = [new(Name, DeferredWorkload.Unfitted)],
            Defaults = new(Epochs: 10, BatchSize: 12, "adam", LearningRate: 0.1),
        };

        public override TaskData Prepare(TaskOptions options)
        {
            EncodedTable table = OpenTable(PlanTable(options), options);
            ModelDescription description = Describe(table.Preprocessor);
            Workload network =
                Check(options) with { Models = [new(Name, _ => CreateModel(description))], DescribeModel = _ => description };
            return new NetworkData(this, options, network.WithData(table.Report, table.Load));
        }

        public override FederatedRecipe? Federate(DataSchema schema, TaskOptions options) =>
            Claims(options) ? RecipeOf(schema, Name) with { Describe = pooled => Describe(pooled!) } : null;

        public override nn.Module<Tensor, Tensor> CreateModel(ModelDescription description) =>
            nn.Sequential(new Squares(), nn.Linear(2 * description.Input!.Shape[0], description.Labels.Count));

        private ModelDescription Describe(TablePreprocessor columns) =>
            TableModels.Describe(columns) with { Architecture = new(Name, Name) };

        private sealed class Squares() : nn.Module<Tensor, Tensor>(nameof(Squares))
        {
            public override Tensor forward(Tensor input) => cat([input, input * input], 1);
        }
    }

    private sealed class ClassMeansTask : TableLearnerTask
    {
        public override TaskTraits Traits { get; } =
            TraitsOf("means", "the mean of each class is computed").WithLearner("means", "classes");

        public override TaskData Prepare(TaskOptions options) => DataOf(options, OpenTable(PlanTable(options), options), []);

        // The nearest mean m has the largest m·x - m·m / 2.
        public override nn.Module<Tensor, Tensor> CreateModel(ModelDescription description) =>
            nn.Linear(description.Input!.Shape[0], description.Labels.Count);

        public override ILearner Fit(LearnerContext context) => new ClassMeans(context);
    }

    /// <summary>Each step finds the mean of one more class, from the sums of all ranks. Its loss is the share that remains.</summary>
    private sealed class ClassMeans : ILearner
    {
        /// <summary>If a file has the data's name and this ending, each worker sends itself SIGTERM in the second step.</summary>
        public const string StopMark = ".stop";

        private readonly LearnerContext context;
        private readonly Linear model;
        private readonly List<float> means;
        private readonly int classes, width;

        public ClassMeans(LearnerContext context)
        {
            (this.context, model) = (context, (Linear)context.Model);
            (classes, width) = ((int)model.weight.shape[0], (int)model.weight.shape[1]);
            means = [.. MemoryMarshal.Cast<byte, float>(context.Saved)];
            Publish();
        }

        public bool IsFinished => Known == classes;

        public string StepName => "class";

        public long? PlannedSteps => classes;

        private int Known => means.Count / width;

        public double Step()
        {
            using var scope = NewDisposeScope();
            long[] own = [.. Enumerable.Sequence<long>(context.Group.Rank, context.Splits.Train.Count - 1, context.Group.WorldSize)];
            (Tensor features, Tensor labels) = context.Splits.Train.Gather(own, CPU);
            Tensor rows = features[labels.eq(Known)].to(float64);
            double[] sums = [.. rows.sum(dim: 0).data<double>(), rows.shape[0]];
            context.Group.AllReduce(sums.AsSpan());
            means.AddRange(sums[..^1].Select(sum => (float)(sum / sums[^1])));
            Publish();
            if (Known == 2 && File.Exists(context.Options.Data + StopMark))
            {
                SystemProcesses.Current.Send(Environment.ProcessId, ProcessSignal.Terminate);
                Assert.True(context.Stopping.WaitHandle.WaitOne(TimeSpan.FromMinutes(1)));
            }

            return 1 - ((double)Known / classes);
        }

        public byte[] Save() => MemoryMarshal.AsBytes(CollectionsMarshal.AsSpan(means)).ToArray();

        public void Dispose() { }

        private void Publish()
        {
            using var scope = NewDisposeScope();
            using var noGradient = no_grad();
            Tensor all = tensor((float[])[.. means, .. new float[(classes - Known) * width]], [classes, width]);
            model.weight.copy_(all);
            model.bias!.copy_(all.square().sum(1) / -2);
        }
    }
}
