// Trains an object detector on a folder in the Pascal VOC layout, and reports its average precision on the test images.
using System.Globalization;
using ObjectDetection;
using Skein.Collectives;
using Skein.Training;
using Skein.Training.Data;
using static TorchSharp.torch;

if (args is not [var folder, ..] || !Directory.Exists(Path.Combine(folder, "Annotations")))
{
    Console.Error.WriteLine("usage: ObjectDetection FOLDER [EPOCHS], where FOLDER has Annotations, ImageSets and JPEGImages");
    return 2;
}

await using var group = await ProcessGroup.InitializeAsync();
int epochs = args.Length > 1 ? int.Parse(args[1], CultureInfo.InvariantCulture) : 10;
Picture[] train = Picture.ReadAll(folder, "trainval"), test = Picture.ReadAll(folder, "test");
string[] classes = [.. train.SelectMany(picture => picture.Boxes).Select(box => box.Label).Distinct().Order(StringComparer.Ordinal)];

// Every picture in its four mirrored versions. Pictures have different numbers of boxes, so a batch is a type of our own.
Picture[] mirrored = [.. train.SelectMany(picture => picture.Mirrors())];
Dataset<Detector.Batch> data = Dataset.Of(mirrored, (pictures, _) => Detector.Collate(pictures, classes));

random.manual_seed(1);
using var detector = new Detector(classes);
using var optimizer = optim.AdamW(detector.parameters());
using var strategy = new DataParallel(group);
double steps = epochs * Math.Ceiling(data.Count / 16.0);
var trainer = new Trainer<Detector.Batch>(detector, optimizer, detector.Loss)
{
    Strategy = strategy,
    BatchSize = 16,   // global, over all ranks
    MaxGradientNorm = 5,
    LearningRate = step => 0.004 * Math.Min((step + 1) / 30.0, 1 - (step / steps)),
};
await trainer.FitAsync(data, epochs);
if (group.Rank != 0) return 0;

Box[][] found = [.. test.Select(detector.Detect)];
double[] precisions = [.. classes.Select(label => AveragePrecision.Of(label, found, [.. test.Select(picture => picture.Boxes)]))];
foreach ((string label, double precision) in classes.Zip(precisions)) Console.WriteLine($"{label}: AP {precision:0.000}");
Console.WriteLine($"{group.WorldSize} ranks, mAP {precisions.Average():0.000} at IoU 0.5");
return 0;
