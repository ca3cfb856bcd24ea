// Trains on when ranks are lost, and with more when others come: skein launch -n 3 --elastic 1:3 -- dotnet Elastic.dll
using Skein.Training;
using Skein.Training.Data;
using Skein.Training.Elastic;
using static TorchSharp.torch;

random.manual_seed(1);                                                            // the same data on every rank
using Tensor points = (rand(1024, 2) * 2) - 1;
using Tensor labels = points.square().sum(1).lt(0.6).to(int64);                   // inside of a circle or not
if (args is ["loop"])
{
    OwnLoop.Run(points, labels);
    return;
}

using var data = new InMemoryDataset(points, labels);
await using var training = new ElasticTrainer<(Tensor Features, Tensor Labels)>(group =>
{
    random.manual_seed(1);                                                        // the same model in each generation of ranks
    var model = nn.Sequential(nn.Linear(2, 32), nn.Tanh(), nn.Linear(32, 2));
    return new Trainer(model, parameters => optim.Adam(parameters, 0.01), (output, labels) => nn.functional.cross_entropy(output, labels))
    {
        Strategy = new DataParallel(group),
    };
});
await training.FitAsync(data, epochs: 20, async _ =>
{                                                                                 // is done again, too, if a rank is lost in it
    Trainer<(Tensor, Tensor)> trainer = training.Trainer!;
    EvaluationReport report = await trainer.EvaluateAsync(data);
    if (trainer.Strategy.IsMain) Console.WriteLine($"{trainer.Strategy.WorldSize} ranks, accuracy {report.Accuracy:0.000}");
});
