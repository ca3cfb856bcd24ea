// One process:    dotnet run -c Release
// Two processes:  dotnet tool restore && dotnet build -c Release
//                 dotnet skein launch -n 2 -- dotnet bin/Release/net10.0/SkeinTrain.dll
// Both commands use the same global batches, so they train the same model.
// Spirals.cs shows how to train it with any strategy of the skein command instead.
using Skein.Collectives;
using Skein.Training;
using static TorchSharp.torch;

await using var group = await ProcessGroup.InitializeAsync();   // reads the rank and world size that the launcher set
random.manual_seed(1);                                          // the same data and initial parameters on every rank
using var train = Spirals.Points(3000);
using var test = Spirals.Points(600);
using var model = Spirals.CreateModel();
using var optimizer = optim.Adam(model.parameters(), 0.01);
using var strategy = new DataParallel(group);                   // averages gradients across ranks, like PyTorch's DDP

var trainer = new Trainer(model, optimizer, (output, labels) => nn.functional.cross_entropy(output, labels))
{
    Strategy = strategy,
    BatchSize = 60,   // the global batch, split across ranks
};
var report = await trainer.FitAsync(train, epochs: 20);
var result = await trainer.EvaluateAsync(test);
if (group.Rank == 0)
{
    Console.WriteLine($"{group.WorldSize} ranks, {report.Steps} steps, accuracy {result.Accuracy:0.000}");
    model.save("model.dat");
}
