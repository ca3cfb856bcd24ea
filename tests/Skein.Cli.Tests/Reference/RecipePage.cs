using Skein.Jobs.Resolving;

namespace Skein.Cli.Tests;

/// <summary>Writes the tables of default recipes from the plans that Skein resolves.</summary>
internal static class RecipePage
{
    private const string Introduction = """
        These tables show how each network trains if you pass no options, for several amounts of training data. They hold for any number of
        workers. [Training plans and recipes](recipes.md) explains how to change a value. To see the exact plan for your own data, run
        `skein plan` with the data and the options that you would give to `skein train`.

        *Rate* is the peak learning rate, and *Warm-up* is the number of steps until that peak. Early stopping may end a run before its last
        epoch. *Decay* is the curve of the rate after the warm-up:

        - `linear` and `cosine` lower the rate to 0 over the run.
        - `trapezoid` holds the rate for 30% of the steps, and then lowers it linearly to 0.
        - `tapered-trapezoid` does the same, and from step 250 on also lowers the rate with the square root of the step.

        **The plans for large jobs are extrapolated, and their quality is unmeasured.** The [measurements](../../benchmarks/README.md) of
        pretraining end at 1.2M parameters for the rate, and at 100K parameters on 8M tokens for the batch. No grown batch of images or of a
        fine-tune has been measured.
        """;

    private static readonly string[] Headers =
        ["Model", "Training samples", "Optimizer", "Rate", "Warm-up", "Decay", "Batch", "Epochs", "Steps"];

    private static readonly Section[] Sections =
    [
        new("table", "Tables", "These are the defaults of `--model mlp`. Trees have [other options](commands/train.md#trees-and-blends)."),
        new("anomaly", "Anomaly detection", "These are the defaults of the network that `--task anomaly` trains."),
        new("images", "Image classification", """
            The table is for small images of three classes. The batch doubles as long as an epoch still has 500 steps, up to 1,024 images.
            It stops doubling earlier for large images, for models with batch norm, and at a `--batch-size` that you pass.
            """),
        new("detection", "Object detection", "The table is for small images. The batch grows as for classification, up to 128 images."),
        new("segmentation", "Segmentation", """
            The table is for small images. Above 64×64 pixels, the batch starts at 8. It grows as for classification, up to 128 images.
            """),
        new("pretrained", "Fine-tuning", """
            The table is for tiny test models. The rate [follows the model's width](../tasks/text.md), so a real model gets a lower one.
            The batch doubles as long as an epoch still has 1,000 steps, up to 128 samples.
            """),
        new("language-model", "Pretraining a language model", """
            A sample is a window of text, which has 1,024 tokens in this table. The number after a model's name is its parameter count.

            The batch follows the budget of tokens, which is `--tokens` or else the default epochs. A budget of a billion tokens takes
            524,288 tokens a step, and larger budgets take up to 1,048,576. For a smaller budget, the batch shrinks so that the run keeps
            1,900 to 3,800 steps, down to 24 or 48 windows. A long run validates about every 250 steps.

            On the built-in Bible, `gpt-tiny` stops after 300 steps, unless you pass `--epochs`, `--decay-steps`, `--context` or
            `--tokenizer`.
            """),
        new("fashion-mnist", "Fashion-MNIST", "These are the defaults of the built-in workload `fashion-mnist`."),
    ];

    public static string Write(IEnumerable<PreparedJob> jobs)
    {
        ILookup<string, PreparedJob> byTask = jobs.ToLookup(static job => job.Task.Name);
        Assert.Equal(Sections.Select(static section => section.Task).Order(), byTask.Select(static task => task.Key).Order());

        var page = new MarkdownPage("Default recipes by task and size", "the training plans that Skein resolves");
        page.Add(Introduction);
        foreach (Section section in Sections)
        {
            page.AddHeading(2, section.Heading);
            page.Add(section.Introduction);
            // Most recipes do not depend on the model's size, and so repeat their rows.
            page.AddTable(Headers, byTask[section.Task].Select(ListCells).DistinctBy(static cells => string.Join('|', cells)));
        }

        return page.ToString();
    }

    private static string[] ListCells(PreparedJob job)
    {
        TrainingPlan plan = job.Plan;
        string model = Path.IsPathRooted(job.Model) ? $"a tiny {Path.GetFileName(job.Model)}" : $"`{job.Model}`";
        if (job.Task.Traits.Options.Contains("--model-size")) model += $", {job.Size.Parameters / 1e6:#,0.#}M";
        return
        [
            model, $"{job.Size.Samples:N0}", plan.Optimizer, $"{plan.LearningRate:0.0####}", $"{plan.WarmupSteps:N0}", plan.LrDecay,
            $"{plan.BatchSize:N0}", $"{plan.Epochs}", $"{plan.Steps:N0}",
        ];
    }

    private sealed record Section(string Task, string Heading, string Introduction);
}
