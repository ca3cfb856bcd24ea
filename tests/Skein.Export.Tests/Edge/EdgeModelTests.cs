using System.Net;
using Skein.Data.Images;
using Skein.Edge;
using Skein.Federated;
using Skein.Federated.Server;
using Skein.Workloads;
using Skein.Workloads.Images;
using static TorchSharp.torch;

namespace Skein.Export.Tests.Edge;

/// <summary>One full-batch round on an edge device equals one step of LibTorch's gradient descent.</summary>
[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
public sealed class EdgeModelTests : IDisposable
{
    private const double LearningRate = 0.1;

    private readonly EdgeFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Fact]
    public async Task The_cnn_for_image_folders_trains_on_pixels()
    {
        var shape = new ImageShape(50, 20, 3);
        var description = new ModelDescription
        {
            Architecture = new("images", ImageModels.Cnn),
            Task = ModelTasks.Classification,
            Preprocessing = new ImagePreprocessing(shape, [0.5, 0.5, 0.5], [0.25, 0.25, 0.25]).ToJson(),
            Labels = ["cat", "dog"],
            Input = new("float32", [3, 50, 20]),
        };
        var pixels = new byte[4 * 3000];
        new Random(0).NextBytes(pixels);
        await using FederatedServer server = await StartAsync(Create, CrossEntropy, description);
        using var device = new EdgeClient(federation.Connection(server, 0));
        foreach ((int index, byte[] image) in pixels.Chunk(3000).Take(3).Index()) device.Add(image, 50, 20, description.Labels[index % 2]);

        // The last image comes from a gray camera of another size.
        byte[] frame = [.. Enumerable.Repeat((byte)200, 480 * 640)];
        pixels.AsSpan(3 * 3000).Fill(200);
        device.Add(frame, 480, 640, "dog");

        await device.RunAsync().WaitAsync(EdgeFederation.Timeout);
        float[] actual = await EdgeFederation.FinishAsync(server);

        using var scope = NewDisposeScope();
        Tensor features = ((tensor(pixels, [4, 50, 20, 3]).to(float32) / 255) - 0.5).div(0.25).permute(0, 3, 1, 2);
        Assert.Equal(Descend(Create(), CrossEntropy, features, arange(4).remainder(2)), actual, IsClose);
        using var predictor = EdgePredictor.Open(device.ModelPath);
        Assert.Equal(
            server.Model.call(features).softmax(1)[0, 1].item<float>(),
            predictor.Predict(pixels.AsSpan(0, 3000), 50, 20).Probabilities["dog"], 1e-4);
        Assert.Throws<InvalidDataException>(() => device.Add(frame, 480, 640, "bird"));
        var records = new FileInfo(Path.Combine(Path.GetDirectoryName(device.ModelPath)!, "records.jsonl"));
        long before = records.Length;
        device.Add(frame, 480, 640, "cat");
        records.Refresh();
        Assert.InRange(records.Length - before, shape.Length, 2 * shape.Length);

        nn.Module<Tensor, Tensor> Create() => Seeded(ImageModels.Create(ImageModels.Cnn, shape, classes: 2));

        static Tensor CrossEntropy(Tensor output, Tensor labels) => nn.functional.cross_entropy(output, labels);
    }

    [Fact]
    public async Task A_regressor_without_preprocessing_matches_columns_by_name()
    {
        var description =
            new ModelDescription { Architecture = new("own", "line"), Task = ModelTasks.Regression, Input = new("float32", [2]) };
        await using FederatedServer server = await StartAsync(Create, SquaredError, description);
        string file = federation.PathOf("rows.csv"), bad = federation.PathOf("bad.csv");
        await File.WriteAllTextAsync(file, "a;label;b\n1,5;3;2\n");
        await File.WriteAllTextAsync(bad, "b,a,label\n1,x,3\n");
        using (var refused = new EdgeClient(federation.Connection(server, 0), new() { Data = bad }))
        {
            Assert.Contains("line 2, column 'a'", (await Assert.ThrowsAsync<InvalidDataException>(() => refused.RunAsync())).Message);
        }

        using var device = new EdgeClient(federation.Connection(server, 0), new() { Data = file, TestData = file });
        device.Add(new Dictionary<string, object?> { ["label"] = -1, ["b"] = 0.5f, ["a"] = 4m });

        await device.RunAsync().WaitAsync(EdgeFederation.Timeout);
        float[] actual = await EdgeFederation.FinishAsync(server);

        using var scope = NewDisposeScope();
        Assert.Equal(Descend(Create(), SquaredError, tensor([1.5f, 2, 4, 0.5f]).view(2, 2), tensor([3f, -1])), actual, IsClose);
        using var predictor = EdgePredictor.Open(device.ModelPath);
        float predicted = predictor.Predict([1.5f, 2]).Value!.Value;
        Assert.Equal((1.5 * actual[0]) + (2 * actual[1]) + actual[2], predicted, 1e-5);
        Assert.Equal(Math.Pow(predicted - 3, 2), server.ClientEvaluations[0].Loss, 1e-4);

        static nn.Module<Tensor, Tensor> Create() => Seeded(nn.Linear(2, 1));

        static Tensor SquaredError(Tensor output, Tensor labels) => nn.functional.mse_loss(output.squeeze(1), labels);
    }

    private static bool IsClose(float expected, float actual) => Math.Abs(expected - actual) < 1e-4 * LearningRate;

    private static nn.Module<Tensor, Tensor> Seeded(nn.Module<Tensor, Tensor> model)
    {
        using var scope = NewDisposeScope();
        using var noGradients = no_grad();
        using var random = new Generator(1);
        foreach (Tensor parameter in model.parameters()) parameter.copy_(randn(parameter.shape, generator: random) * 0.05);
        return model;
    }

    private static float[] Descend(nn.Module<Tensor, Tensor> model, Func<Tensor, Tensor, Tensor> loss, Tensor features, Tensor labels)
    {
        using (model)
        {
            loss(model.call(features), labels).backward();
            return [.. model.parameters()
                .SelectMany(static one => (one - (one.grad! * LearningRate)).contiguous().data<float>().ToArray())];
        }
    }

    private Task<FederatedServer> StartAsync(
        Func<nn.Module<Tensor, Tensor>> create, Func<Tensor, Tensor, Tensor> loss, ModelDescription description) =>
        FederatedServer.StartAsync(create(), loss, new FederatedServerOptions
        {
            Rounds = 1,
            MinimumClients = 1,
            Local = new LocalTraining(Epochs: 1, BatchSize: 100, LearningRate),
            State = federation.PathOf("server"),
            Listen = new IPEndPoint(IPAddress.Loopback, 0),
            CreateTrainingPackage = _ =>
            {
                using nn.Module<Tensor, Tensor> model = create();
                return TrainingGraph.CreatePackage(model, loss, description);
            },
        });
}
