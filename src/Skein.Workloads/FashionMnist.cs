using System.Text.Json.Nodes;
using Skein.Training;
using Skein.Training.Kernels.Convolutions;
using Skein.Training.LibTorch;
using Skein.Workloads.Models;

namespace Skein.Workloads;

/// <summary>
/// Fashion-MNIST (Xiao, Rasul and Vollgraf 2017): 60,000 training and 10,000 test images of clothing, 28×28 pixels, ten classes.
/// Pixels stay bytes in memory and are normalized when a batch is taken.
/// </summary>
internal static class FashionMnist
{
    // Mean and deviation of the training images' pixels, scaled to 0..1.
    private const double Mean = 0.2860;
    private const double StandardDeviation = 0.3530;

    private static readonly Recipe Classic =
        new(new(Epochs: 3, BatchSize: 96, Optimizer: "momentum", LearningRate: 0.04, WarmupSteps: 400), Decay: null);

    private static readonly Recipe CnnRecipe = new(
        new(Epochs: 1, BatchSize: 384, Optimizer: "muon", LearningRate: 0.018, WarmupSteps: 5), Recipe.TaperedTrapezoid, Patience: null);

    // Orthogonalizing its wide layers takes as long as 3,000 images do, so Muon pays only with few, large steps.
    private static readonly Recipe MlpRecipe =
        CnnRecipe with { Settings = CnnRecipe.Settings with { BatchSize = 1536, LearningRate = 0.016 } };

    internal static Workload Workload { get; } = new()
    {
        Name = "fashion-mnist",
        Description = "60,000 + 10,000 images of clothing of 28×28 pixels",
        Models =
        [
            new("cnn", _ => Cnn.Create()),
            new(
                "mlp", _ => OneDnnMatmul.Prefer(nn.Sequential([nn.Flatten(), .. Mlp.Layers(784, 512, 512, 10)])),
                TensorPlan: TensorParallelPlan.Mlp),
            new("resnet18", _ => new ResNet(ResNetLayout.Depth18, channels: 1, classes: 10)),
        ],
        LoadDataAsync = LoadAsync,
        SampleShape = [1, 28, 28],
        External = FashionMnistFiles.Data,
        Defaults = Classic.Settings,
        Size = new(Samples: 60_000),
        Recipes = static (model, _) => model switch
        {
            "cnn" => new(Classic, CnnRecipe),
            "mlp" => new(Classic, MlpRecipe),
            _ => new(Classic),
        },
        DescribeModel = static model => new()
        {
            Architecture = new("fashion-mnist", model),
            Task = ModelTasks.Classification,
            Preprocessing = new()
            {
                ["kind"] = "image",
                ["height"] = 28,
                ["width"] = 28,
                ["channels"] = 1,
                ["mean"] = new JsonArray(Mean),
                ["std"] = new JsonArray(StandardDeviation),
            },
            Labels = ["T-shirt/top", "Trouser", "Pullover", "Dress", "Coat", "Sandal", "Shirt", "Sneaker", "Bag", "Ankle boot"],
            Input = new("float32", [1, 28, 28]),
        },
    };

    private static async Task<WorkloadData> LoadAsync(CancellationToken cancellationToken)
    {
        string directory = await FashionMnistFiles.Published.FetchAsync(progress: null, cancellationToken).ConfigureAwait(false);
        return new WorkloadData(Read(directory, "train", 60_000), Read(directory, "t10k", 10_000));
    }

    private static InMemoryDataset Read(string directory, string part, int count)
    {
        using Tensor images = IdxFile.Read(Path.Combine(directory, $"{part}-images-idx3-ubyte.gz"), count, 28, 28);
        using Tensor labels = IdxFile.Read(Path.Combine(directory, $"{part}-labels-idx1-ubyte.gz"), count);
        return new InMemoryDataset(images.unsqueeze(1), labels.to(int64), Normalize) { HasPureTransform = true };
    }

    private static Tensor Normalize(Tensor pixels) =>
        ImageLayout.ChannelsLast(Pixels.ToFloat32(pixels, (float)(255 * Mean), (float)(1 / (255 * StandardDeviation))));
}
