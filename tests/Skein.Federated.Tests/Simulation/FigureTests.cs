using Skein.Federated.Simulation;
using Skein.Federated.Tests.Devices;
using Skein.Training;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Federated.Tests;

/// <summary>The accuracies that are reported, and the clients that they belong to.</summary>
public sealed class FigureTests
{
    private static readonly int[][] TwoClients = [[0, 1], [2, 3, 4]];

    // The model's logit is x, so it predicts 0, 0, 1, 1, 1: four of five are right, and only one label is 0.
    [Theory]
    [InlineData("logit", 0.8)]
    [InlineData("flat logit", 0.8)]
    [InlineData("probability", 0.8)]
    [InlineData("regression", null)]
    public async Task A_model_with_one_output_has_its_true_accuracy_or_none(string output, double? accuracy)
    {
        using var data = new InMemoryDataset(
            tensor([-2f, -0.2f, 0.2f, 0.4f, 3f], [5, 1]), tensor([0L, 1, 1, 1, output == "regression" ? 4 : 1]));
        using var simulation = new FederatedSimulation(Model, Loss, data, TwoClients);
        Assert.Equal(accuracy, (await simulation.EvaluateAsync(data)).Accuracy);
        Assert.Equal(accuracy is null ? null : [0.5, 1], await simulation.MeasureClientsAsync(data, TwoClients));

        nn.Module<Tensor, Tensor> Model()
        {
            var line = nn.Linear(1, 1, hasBias: false);
            nn.init.ones_(line.weight);
            return nn.Sequential(line, output switch { "probability" => nn.Sigmoid(), "flat logit" => nn.Flatten(0), _ => nn.Identity() });
        }

        Tensor Loss(Tensor predicted, Tensor labels) => output switch
        {
            "probability" => nn.functional.binary_cross_entropy(predicted.flatten(), labels.to(float32)),
            "regression" => nn.functional.mse_loss(predicted.flatten(), labels.to(float32)),
            _ => nn.functional.binary_cross_entropy_with_logits(predicted.flatten(), labels.to(float32)),
        };
    }

    [Fact]
    public async Task A_trainer_does_not_report_the_share_of_label_0_as_the_accuracy_of_one_output()
    {
        using var data = new InMemoryDataset(ones(4, 1), tensor([0L, 1, 1, 1]));
        using var model = nn.Linear(1, 1, hasBias: false);
        nn.init.ones_(model.weight);
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), static (output, labels) =>
            nn.functional.binary_cross_entropy_with_logits(output.flatten(), labels.to(float32)));
        EvaluationReport report = await trainer.EvaluateAsync(data);
        Assert.Equal(Math.Log(1 + Math.E) - 0.75, report.Loss, 1e-6);
        Assert.Equal(0.75, report.Accuracy);
    }

    [Fact]
    public void Ignored_labels_do_not_count_as_mistakes()
    {
        using var data = new InMemoryDataset(eye(2).repeat(2, 1), tensor([0L, 0, -100, -100]));
        using var model = new GlobalModel(
            nn.Linear(2, 2, hasBias: false), static (output, labels) => nn.functional.cross_entropy(output, labels));
        EvaluationReport report = model.Evaluate([1, 0, 0, 1], data);
        Assert.Equal(0.5, report.Accuracy);
    }

    [Fact]
    public void A_simulation_names_the_clients_that_it_measures()
    {
        using InMemoryDataset data = LocalFederation.Constant(1, 1);
        using var simulation = new FederatedSimulation(
            LocalFederation.Line, LocalFederation.SquaredError, data, new DrawnClients(1, 30_000, 1, 0));
        Assert.Equal(Enumerable.Range(0, 10_000).Select(static index => 3 * index), simulation.MeasuredClients);
    }

    [Fact]
    public async Task A_simulation_caps_the_weight_of_a_client()
    {
        using var data = new InMemoryDataset(ones(5, 1), tensor([1f, 1, 3, 3, 3], [5, 1]));
        using var simulation = new FederatedSimulation(LocalFederation.Line, LocalFederation.SquaredError, data, TwoClients)
        {
            MaxClientWeight = 2,
        };
        await simulation.RunRoundAsync();
        Assert.Equal((0.2 + 0.6) / 2, LocalFederation.WeightOf(simulation.Model), 1e-6);
    }
}
