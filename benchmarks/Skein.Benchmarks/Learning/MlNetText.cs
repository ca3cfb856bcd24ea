using System.CommandLine;
using System.Globalization;
using Microsoft.ML;
using Microsoft.ML.Data;

namespace Skein.Benchmarks.Learning;

/// <summary>The peer of <c>benchmarks/language/texts.py</c>: ML.NET's text features under averaged perceptrons.</summary>
internal static class MlNetText
{
    public static Command Command()
    {
        var folder = new Argument<string>("folder") { Description = "Has train.csv and test.csv: a label, then text columns" };
        var command = new Command("mlnet-text", "Trains and saves a text classifier with ML.NET, and prints its accuracy") { folder };
        command.Hidden = true;
        command.SetAction(parsed => Console.WriteLine(Train(parsed.GetRequiredValue(folder)).ToString(CultureInfo.InvariantCulture)));
        return command;
    }

    private static double Train(string folder)
    {
        var context = new MLContext(seed: 0);
        string[] names = File.ReadLines(Path.Combine(folder, "train.csv")).First().Split(',');
        TextLoader loader = context.Data.CreateTextLoader(new TextLoader.Options
        {
            Columns = [.. names.Select(static (name, index) => new TextLoader.Column(name, DataKind.String, index))],
            Separators = [','],
            HasHeader = true,
            AllowQuoting = true,
            ReadMultilines = true,
        });

        IEstimator<ITransformer> features = context.Transforms.Conversion.MapValueToKey("Label", names[0]);
        foreach (string text in names[1..]) features = features.Append(context.Transforms.Text.FeaturizeText(text));
        var trainer = context.MulticlassClassification.Trainers.OneVersusAll(context.BinaryClassification.Trainers.AveragedPerceptron());
        IDataView training = loader.Load(Path.Combine(folder, "train.csv"));
        using var model = features.Append(context.Transforms.Concatenate("Features", names[1..]))
            .AppendCacheCheckpoint(context).Append(trainer).Fit(training);

        context.Model.Save(model, training.Schema, Path.Combine(folder, "model.zip"));
        return context.MulticlassClassification.Evaluate(model.Transform(loader.Load(Path.Combine(folder, "test.csv")))).MicroAccuracy;
    }
}
