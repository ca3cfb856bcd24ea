using System.Text.Json;

namespace Skein.Data.Detection.Annotations;

/// <summary>Collects the images and objects of a <see cref="CocoFile"/>, whose lists may come in any order.</summary>
/// <param name="readShape">Returns the part of an annotation that is to stay in memory.</param>
internal sealed class CocoContents<T>(Func<JsonItem, T> readShape)
{
    // The keys are identifiers, which are numbers or strings, depending on the tool.
    private readonly OrderedDictionary<string, string> labels = [];
    private readonly OrderedDictionary<string, CocoImage<T>> images = [];
    private readonly OrderedDictionary<string, List<CocoObject<T>>> objectsByImage = [];

    // The objects of a category share one string.
    private readonly HashSet<string> usedCategories = [];
    private long annotations;

    /// <summary>The labeling tool, if the file names one.</summary>
    public string? Tool { get; private set; }

    /// <summary>The names of the categories, in the file's order.</summary>
    public IReadOnlyList<string> Labels => labels.Values;

    public IReadOnlyList<CocoImage<T>> Images => images.Values;

    /// <exception cref="JsonException">An image or a category is incomplete, or repeats an identifier.</exception>
    public void Add(string member, JsonItem item)
    {
        if (member == "annotations") AddObject(item);
        else if (member == "images") AddImage(item);
        else if (member == "categories") AddCategory(item);
        else if (member == "info") Tool = item.Text("contributor");
    }

    /// <summary>Gives the objects their labels after the last item. It rejects and removes those without an image or a category.</summary>
    public void Resolve(Action<AnnotationPlace, string> reject)
    {
        foreach ((string image, List<CocoObject<T>> objects) in objectsByImage)
        {
            bool isListed = images.ContainsKey(image);
            int kept = 0;
            for (int at = 0; at < objects.Count; at++)
            {
                CocoObject<T> one = objects[at];
                if (!isListed) reject(one.Place, $"its image_id '{image}' is not among the images");
                else if (labels.TryGetValue(one.Label, out string? label)) objects[kept++] = one with { Label = label };
                else reject(one.Place, $"its category_id '{one.Label}' is not among the categories");
            }

            objects.RemoveRange(kept, objects.Count - kept);
        }
    }

    private static string Require(JsonItem item, string name) =>
        item.Text(name) is { Length: > 0 } text ? text : throw new JsonException($"an image or a category lacks its '{name}'");

    private void AddCategory(JsonItem item)
    {
        string id = Require(item, "id");
        string name = Require(item, "name");
        if (!labels.TryAdd(id, name) && labels[id] != name) throw new JsonException($"two categories have the id {id}");
    }

    private void AddImage(JsonItem item)
    {
        string id = Require(item, "id");
        (double, double) size = (CocoFile.ReadNumber(item.Field("height")), CocoFile.ReadNumber(item.Field("width")));
        var image = new CocoImage<T>(Require(item, "file_name"), size is ( > 0, > 0) ? size : null, ListObjects(id));
        if (!images.TryAdd(id, image)) throw new JsonException($"two images have the id {id}");
    }

    // Until it is resolved, its label is the identifier of its category.
    private void AddObject(JsonItem item)
    {
        string category = item.Text("category_id");
        if (usedCategories.TryGetValue(category, out string? shared)) category = shared;
        else usedCategories.Add(category);
        var place = AnnotationPlace.Of(item.Field("id"), ++annotations);
        bool isCrowd = item.Text("iscrowd") is "1" or "True";
        ListObjects(item.Text("image_id")).Add(new(place, category, isCrowd, readShape(item)));
    }

    private List<CocoObject<T>> ListObjects(string image) =>
        objectsByImage.TryGetValue(image, out List<CocoObject<T>>? objects) ? objects : objectsByImage[image] = [];
}

/// <summary>An image as a COCO file describes it. Its size is null if the file states none.</summary>
internal sealed record CocoImage<T>(string FileName, (double Height, double Width)? Size, List<CocoObject<T>> Objects);

/// <summary>An annotation of a COCO file.</summary>
internal readonly record struct CocoObject<T>(AnnotationPlace Place, string Label, bool IsCrowd, T Shape);

/// <summary>Names an annotation in messages. A file has millions, so a numbered one has no string of its own.</summary>
internal readonly record struct AnnotationPlace(string Text, long Number = -1)
{
    public static AnnotationPlace Of(JsonElement? id, long position) => id switch
    {
        null => new("annotation number", position),
        { ValueKind: JsonValueKind.Number } value when value.TryGetInt64(out long number) && number >= 0 => new("annotation", number),
        _ => new($"annotation {id}"),
    };

    public override string ToString() => Number < 0 ? Text : $"{Text} {Number}";
}
