// A small CNN on Fashion-MNIST (Xiao, Rasul and Vollgraf 2017). The command alone decides how this program trains:
//   dotnet Fashion.dll DATA
//   skein launch -n 2 --strategy sharded -- dotnet Fashion.dll DATA
//   skein launch -n 2 --strategy local-sgd -- dotnet Fashion.dll DATA
//   skein federated client --server URL --token-file FILE --server-certificate FILE -- dotnet Fashion.dll DATA
// DATA is a folder with the four .gz files of the dataset. A second argument sets the epochs; with 0, the program only writes the initial
// weights that a federation's coordinator needs.
using System.Globalization;
using System.IO.Compression;
using Skein.Training;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

if (args is not [string folder, ..])
{
    Console.Error.WriteLine("usage: Fashion DATA [EPOCHS]");
    return 2;
}

int epochs = args.Length > 1 ? int.Parse(args[1], CultureInfo.InvariantCulture) : 3;
random.manual_seed(1);
using TensorDataset trainingSet = ReadDataset("train"), testSet = ReadDataset("t10k");
using var training = utils.data.DataLoader(trainingSet, 128, shuffle: true);
using var test = utils.data.DataLoader(testSet, 1000);
using var model = nn.Sequential(
    nn.Conv2d(1, 16, 5), nn.MaxPool2d(2), nn.ReLU(),      // [batch, 16, 12, 12]
    nn.Conv2d(16, 32, 5), nn.MaxPool2d(2), nn.ReLU(),     // [batch, 32, 4, 4]
    nn.Flatten(), nn.Linear(512, 128), nn.ReLU(), nn.Linear(128, 10));
using var optimizer = optim.Adam(model.parameters(), 0.002);

using var loop = new DistributedLoop(model, optimizer);
foreach (int epoch in loop.Epochs(epochs))
{
    foreach (IList<Tensor> batch in loop.Batches(training))
    {
        using DisposeScope scope = NewDisposeScope();
        loop.Step(nn.functional.cross_entropy(model.call(batch[0]), batch[1]));
    }
}

double correct = 0;
foreach (IList<Tensor> batch in loop.Batches(test))
{
    using DisposeScope scope = NewDisposeScope();
    using IDisposable noGradient = no_grad();
    correct += model.call(batch[0]).argmax(1).eq(batch[1]).sum().ToDouble();
}

double accuracy = loop.Sum(correct) / testSet.Count;
loop.Log("test_accuracy", accuracy);
if (loop.IsMain) Console.WriteLine($"{loop.WorldSize} ranks, accuracy {accuracy:0.0000}");
loop.Save("fashion.safetensors");
return 0;

TensorDataset ReadDataset(string prefix)
{
    using Tensor pixels = ReadValues($"{prefix}-images-idx3-ubyte.gz", headerBytes: 16);
    using Tensor labels = ReadValues($"{prefix}-labels-idx1-ubyte.gz", headerBytes: 8);
    return utils.data.TensorDataset(pixels.to(float32).div_(255).view(-1, 1, 28, 28), labels.to(int64));
}

Tensor ReadValues(string name, int headerBytes)
{
    using var file = new GZipStream(File.OpenRead(Path.Combine(folder, name)), CompressionMode.Decompress);
    using var bytes = new MemoryStream();
    file.CopyTo(bytes);
    return tensor(bytes.ToArray()[headerBytes..]);
}
