using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Preprocessing;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Workloads;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Images;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Tables;
using static TorchSharp.torch;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>What a program did in one process.</summary>
/// <param name="Losses">The losses of its steps.</param>
/// <param name="Rows">The distinct features that its model received in those steps, and when it was evaluated on the test split.</param>
internal sealed record ProgramResult(float[] Losses, ObservedRows Rows);

/// <summary>Programs that let Skein split their data, and whose half-trained runs are stored in tests/compatibility/583eea65.</summary>
/// <remarks>The script <c>freeze</c> compiled this file against that release, so an edit must not change what a program computes.</remarks>
/// <param name="folder">The folder of the data.</param>
/// <param name="run">The name of the checkpoints' folder within it.</param>
/// <param name="maxSteps">The step after which a program stops; null to finish.</param>
internal sealed class ReleasedDataPrograms(string folder, string run, int? maxSteps = null)
{
    private const int BatchSize = 16;
    private const int Epochs = 2;

    private readonly List<uint> received = [];

    /// <summary>The task of the programs that fit a table.</summary>
    public static TableTask Claims { get; } = new("fraud") { GroupColumn = "customer" };

    private CheckpointOptions Checkpoints =>
        new(Path.Combine(folder, run)) { Resume = true, EverySteps = maxSteps ?? 1000, IsSynchronous = true };

    /// <summary>Fits a table with a trainer.</summary>
    public async Task<ProgramResult> FitTableAsync(TableTask task)
    {
        var table = new PreparedTable(Table.Open(Path.Combine(folder, "claims.csv")), task);
        Workload workload = TableWorkload.Create(table);
        using TrainingData data = await workload.LoadAsync();
        using var model = CreateLinearModel(table.Preprocessor.Width);
        return await FitAsync(model, workload, data);
    }

    /// <summary>Fits a table with a loop of its own.</summary>
    public async Task<ProgramResult> LoopOverTableAsync(TableTask task)
    {
        var table = new PreparedTable(Table.Open(Path.Combine(folder, "claims.csv")), task);
        using TrainingData data = await TableWorkload.Create(table).LoadAsync();
        using var model = CreateLinearModel(table.Preprocessor.Width);
        using var optimizer = optim.AdamW(model.parameters(), 0.05);
        List<float> losses = [];

        using var loop = new DistributedLoop(model, optimizer, options: new() { Checkpoints = Checkpoints });
        foreach (int _ in loop.Epochs(Epochs))
        {
            IEnumerable<long[]> rows = Enumerable.Range(0, data.Train.Count).Select(static row => (long)row).Chunk(BatchSize);
            foreach ((Tensor features, Tensor labels) in loop.Batches(rows.Select(batch => data.Train.Gather(batch, CPU))))
            {
                using var scope = NewDisposeScope();
                received.AddRange(RowIdentities.Read(features));
                losses.Add(loop.Step(nn.functional.cross_entropy(model.call(features), labels)));
            }
        }

        uint[] trained = TakeReceived();
        using Tensor tested = data.Test.Gather([.. Enumerable.Range(0, data.Test.Count)], CPU).Features;
        received.AddRange(RowIdentities.Read(tested));
        return new([.. losses], new(trained, TakeReceived()));
    }

    /// <summary>Fits a folder of images with a trainer.</summary>
    public async Task<ProgramResult> FitImagesAsync()
    {
        var images = new PreparedImages(Path.Combine(folder, "scans"), new ImageTask { Size = 8 });
        Workload workload = ImageWorkload.Create(images, ImageAugmentation.None);
        using TrainingData data = await workload.LoadAsync();
        using var model = CreateLinearModel(inputs: 8 * 8);
        return await FitAsync(model, workload, data);
    }

    /// <summary>Fine-tunes a language model with a trainer.</summary>
    public async Task<ProgramResult> FitAnswersAsync()
    {
        var pretrained = PretrainedModel.Open(Path.Combine(folder, "llama2"));
        var options = new FineTuningOptions { Context = 32, HasFixedLength = true };
        Workload workload = FineTuningWorkload.ForLanguageModel(pretrained, new(Path.Combine(folder, "answers.jsonl")), options);
        using TrainingData data = await workload.LoadAsync();
        using var model = workload.CreateModel(pretrained.Folder, seed: 0);
        return await FitAsync(model, workload, data);
    }

    private static TorchSharp.Modules.Sequential CreateLinearModel(int inputs)
    {
        random.manual_seed(1);
        return nn.Sequential(nn.Flatten(), nn.Linear(inputs, 2));
    }

    private async Task<ProgramResult> FitAsync(nn.Module<Tensor, Tensor> model, Workload workload, TrainingData data)
    {
        model.register_forward_pre_hook((_, features) =>
        {
            received.AddRange(RowIdentities.Read(features));
            return features;
        });
        var trainer = new Trainer(model, static parameters => optim.AdamW(parameters, 0.01), workload.Objective)
        {
            BatchSize = BatchSize,
            MaxSteps = maxSteps,
            Checkpoints = Checkpoints,
        };

        TrainingReport report = await trainer.FitAsync(data.Train, Epochs);
        uint[] trained = TakeReceived();
        await trainer.EvaluateAsync(data.Test);
        return new([.. report.LossHistory], new(trained, TakeReceived()));
    }

    private uint[] TakeReceived()
    {
        uint[] rows = [.. received.Distinct()];
        received.Clear();
        return rows;
    }
}
