using Skein.Data.Images;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Schemas;
using Skein.Data.Tables.Inference;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Images;
using Skein.Workloads.Trained;

namespace Skein.Jobs.Federated.Tasks;

/// <summary>Matches the model of a coordinator's <c>--init-from</c> with its schema.</summary>
internal static class InitialSchema
{
    /// <summary>Returns the schema with its columns in the order of a model's features.</summary>
    public static DataSchema Reorder(DataSchema schema, TablePreprocessor model)
    {
        string[] names = [.. model.Columns.Select(static column => column.Name)];
        return schema with { Columns = [.. schema.Columns.OrderBy(column => Array.IndexOf(names, column.Name))] };
    }

    /// <summary>Returns the schema with the geometry of a model, unless it states its own.</summary>
    public static DataSchema AdoptGeometry(DataSchema schema, string? model)
    {
        if (model is null || schema.Image is not { } image) return schema;
        ModelDescription description = Usage.OfData(() => ModelFolder.Describe(ModelFolder.Find(model)));
        bool turnsScans = schema.Masks is null && Usage.OfData(() => FindImageShape(description)) is { TurnsScans: true };
        if (turnsScans) return schema with { Image = image with { TurnsScans = true } };
        if (schema.Masks is not { Grid.KeepsScale: false } masks) return schema;
        if (Usage.OfData(() => TaskRegistry.Of(description).DeriveSchema(description))?.Masks is not { } own) return schema;
        return schema with { Masks = masks with { Grid = own.Grid with { Plane = masks.Grid.Plane } } };
    }

    /// <exception cref="UsageException">The model has another target, other classes or other columns.</exception>
    public static void Check(InitialModel initial, DataSchema schema)
    {
        DataSchema? own = Derive(initial);
        if (own is not null || schema.HasAnnotations) Compare("task", [initial.Description.Task], [SchemaWriter.NameTask(schema)]);
        Compare("classes", initial.Description.Labels, schema.ToTarget().Labels);
        Compare("masks", ListMaskFields(own), ListMaskFields(schema));
        if (initial.Table is not { } table) return;
        Compare("target", [table.Target.Name], [schema.Target.Name]);
        if (table.Target.Labels is [_, _] labels)
        {
            Compare("positive class", [labels[table.Target.PositiveClass]], [labels[schema.ToTarget().PositiveClass]]);
        }

        string[] read = [.. table.Columns.Select(static column => $"{column.Name}:{column.Type.ToName()}")];
        string[] listed = [.. schema.Inputs.Select(static column => $"{column.Name}:{column.Type.ToName()}")];
        Compare("columns", [.. read.Except(listed)], [.. listed.Except(read)]);

        void Compare(string part, IReadOnlyList<string> ofModel, IReadOnlyList<string> ofSchema)
        {
            if (ofModel.SequenceEqual(ofSchema)) return;
            throw new UsageException(
                $"--init-from {initial.Folder} has the {part} [{NameLookup.List(ofModel)}] where the schema has "
                + $"[{NameLookup.List(ofSchema)}]: use the model's schema, or remove --init-from");
        }
    }

    /// <inheritdoc cref="LearningTask.DeriveSchema"/>
    public static DataSchema? Derive(InitialModel model) =>
        Usage.OfData(() => TaskRegistry.Of(model.Description).DeriveSchema(model.Description));

    /// <param name="initial">The model.</param>
    /// <param name="read">The images that the sites would give it; null for a table.</param>
    /// <exception cref="UsageException">The model takes another input.</exception>
    public static void CheckImages(InitialModel initial, ImageShape? read)
    {
        ImageShape? shape = FindImageShape(initial.Description);
        if (shape == read) return;
        throw new UsageException(
            $"--init-from {initial.Folder} reads {Name(shape)} where the schema gives it {Name(read)}: use the model's schema");

        static string Name(ImageShape? images) => images switch
        {
            null => "no images",
            { TurnsScans: true } => $"images of {images} with '{SliceGrid.TurnField}'",
            _ => $"images of {images}",
        };
    }

    /// <summary>Returns the images that a model takes; null for none. Their range is left out, because sites take the model's.</summary>
    public static ImageShape? FindImageShape(ModelDescription model) => model.PreprocessingKind == ImagePreprocessing.Kind
        ? ImagePreprocessing.FromJson(model.Preprocessing).Shape with { WhiteLevel = 0, Range = null }
        : null;

    /// <summary>Returns a table model's description without its calibration, which the sites renew.</summary>
    /// <exception cref="UsageException">It is another kind of model.</exception>
    public static ModelDescription Inherit(InitialModel initial, string model)
    {
        if (initial.Table is null || initial.Description.Architecture.Model != model)
        {
            throw new UsageException($"--init-from {initial.Folder} is not a table's {model} model: remove --model, or --init-from");
        }

        Target target = initial.Table.Target with { Threshold = null, Calibration = null, Metric = null, WeightColumn = null };
        return initial.Description.WithTarget(target) with { IntervalCalibration = null, WeightsSha256 = null };
    }

    private static string[] ListMaskFields(DataSchema? schema) =>
        [.. from one in schema?.Masks?.ListModelFields() ?? [] where one.Value is not null select $"{one.Name} {one.Value.ToJsonString()}"];
}
