using Skein.Training;
using Skein.Training.Data;
using static TorchSharp.torch;

manual_seed(1);   // the same data and model on every worker
Tensor points = randn(1200, 2);
Tensor inside = points.square().sum(1).lt(1.386).to(ScalarType.Int64);   // this circle holds half of the points
using var data = new InMemoryDataset(points, inside);
using var model = nn.Sequential(nn.Linear(2, 32), nn.ReLU(), nn.Linear(32, 2));
using var optimizer = optim.SGD(model.parameters(), 0.1, momentum: 0.9);   // must match --server-optimizer momentum

// Join the job that skein launch --servers started, or train alone.
bool alone = Environment.GetEnvironmentVariable(ParameterServerOptions.CoordinatorVariable) is null;
using Strategy strategy = alone ? new SingleProcess() : await ParameterServerStrategy.JoinAsync();

var trainer = new Trainer(model, optimizer, (output, labels) => nn.functional.cross_entropy(output, labels))
{
    Strategy = strategy,
    BatchSize = 48,   // global, over all workers
};
TrainingReport report = await trainer.FitAsync(data, epochs: 8);
EvaluationReport test = await trainer.EvaluateAsync(data);
Console.WriteLine($"worker {strategy.Rank} of {strategy.WorldSize}: loss {report.TrainLoss:0.000000}, accuracy {test.Accuracy:0.0000}");
