// One process:    dotnet run -c Release
// Two processes:  dotnet tool restore && dotnet build -c Release
//                 dotnet skein launch -n 2 -- dotnet bin/Release/net11.0/SkeinTrain.dll
// Both commands use the same global batches, so they train the same model. Without any change here, skein launch also takes
// --strategy auto, --run-dir run --checkpoint-every 100, --resume and --elastic 1:2. For --strategy sharded, replace zero_grad,
// backward and step with loop.Step(loss).
// Spirals.cs shows how to train the model with any strategy of the skein command instead.
using Skein.Training;
using static TorchSharp.torch;

random.manual_seed(1);   // the same data on every rank
using var train = Spirals.Points(3000);
using var test = Spirals.Points(600);
using var loader = utils.data.DataLoader(utils.data.TensorDataset(train.Features, train.Labels), 60, shuffle: true);
using var model = Spirals.CreateModel();
using var optimizer = optim.Adam(model.parameters(), 0.01);

const int Epochs = 20;
using var loop = new DistributedLoop(model, optimizer);   // joins the launcher's job
foreach (int epoch in loop.Epochs(Epochs))                // a resumed job starts where it stopped
{
    foreach (var batch in loop.Batches(loader))           // this rank's part of each batch of 60
    {
        using var scope = NewDisposeScope();
        var loss = nn.functional.cross_entropy(model.call(batch[0]), batch[1]);
        optimizer.zero_grad();
        loss.backward();                                  // every rank now holds the whole batch's gradient
        optimizer.step();
    }
}

model.eval();
using var noGradient = no_grad();
float accuracy = model.call(test.Features).argmax(1).eq(test.Labels).to(float32).mean().item<float>();
if (loop.IsMain) Console.WriteLine($"{loop.WorldSize} ranks, {Epochs * loader.Count} steps, accuracy {accuracy:0.000}");
loop.Save("model.dat");
