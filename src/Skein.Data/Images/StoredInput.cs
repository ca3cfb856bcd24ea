using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data.Preprocessing.Decisions;
using Skein.Preprocessing.Images;

namespace Skein.Data.Images;

/// <summary>The input that a run has fitted to its images. A resume keeps it, even if the code would now fit another.</summary>
/// <param name="Preprocessing">The size, the pixel range and the statistics.</param>
/// <param name="Grid">A segmenter's plane and scale.</param>
/// <param name="Neighbors">A segmenter's neighboring slices.</param>
internal sealed record StoredInput(ImagePreprocessing Preprocessing, SliceGrid Grid, int Neighbors)
{
    private const string Name = "input";

    /// <summary>The shape in which images are scanned, which is always in color.</summary>
    public ImageShape ScannedShape => Preprocessing.Shape with { Channels = 3 };

    /// <summary>Prepares images with their run's input, or else fits and stores one. Collective.</summary>
    /// <param name="task">Has the decisions and the ranks.</param>
    /// <param name="prepare">Prepares the images with <see cref="ImageTask.Stored"/>. Collective.</param>
    /// <param name="describe">Returns the digest of those images, and their input as in <c>model.json</c>. Equal on all ranks.</param>
    public static T Follow<T>(ImageTask task, Func<ImageTask, T> prepare, Func<T, (string Digest, JsonObject Input)> describe)
    {
        if (task.Decisions is not { } decisions) return prepare(task);
        InputDecision? decided = decisions.Find<InputDecision>(Name);
        StoredInput? stored = decided is null ? null : Parse(decided.Preprocessing);
        bool isKnownToAll = !task.Group.Concat(stored is null).Contains(true);
        if (isKnownToAll)
        {
            // Images are identified by their decoded pixels, so only the result shows whether they are those of the run.
            T followed = prepare(task with { Stored = stored });
            if (describe(followed).Digest == decided!.Digest) return followed;
        }

        T fitted = prepare(task);
        (string digest, JsonObject input) = describe(fitted);
        decisions.Set(Name, new InputDecision(input) { Digest = digest });
        return fitted;
    }

    /// <summary>Returns a stored shape, or else the chosen one. The notices of a choice that is overruled are dropped.</summary>
    public static ImageShape KeepShape(ImageShape? stored, List<Notice> notices, Func<List<Notice>, ImageShape> choose)
    {
        List<Notice> found = [];
        ImageShape chosen = choose(found);
        if (stored is null || stored == chosen) notices.AddRange(found);
        return stored ?? chosen;
    }

    private static StoredInput? Parse(JsonObject json)
    {
        try
        {
            var input = ImagePreprocessing.FromJson(json);
            input = input with { Shape = input.Shape with { KeepsProportions = InputCanvas.ReadKeepsProportions(json) } };
            var grid = SliceGrid.Parse(name => json[name]?.ToString(), static problem => new JsonException(problem));
            return new(input, grid, json[SliceStack.Field].Deserialize<int?>() ?? 0);
        }
        catch (Exception error) when (error is InvalidDataException or JsonException)
        {
            // Like any damaged decision, it is made again.
            return null;
        }
    }

    private sealed record InputDecision(JsonObject Preprocessing) : Decision;
}
