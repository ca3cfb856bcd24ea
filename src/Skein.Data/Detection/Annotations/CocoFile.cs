using System.Text.Json;
using Skein.Core.Files;

namespace Skein.Data.Detection.Annotations;

/// <summary>One of COCO's JSON files, which describes many images. It is streamed, so its size is not limited.</summary>
/// <param name="folder">Its dataset.</param>
/// <param name="name">Its name there.</param>
internal sealed class CocoFile(AnnotatedFolder folder, string name)
{
    public string Name => name;

    /// <summary>The split that its name or its folders stand for, or null.</summary>
    public RowRole? Split => SplitNames.LastIn(AnnotatedFolder.StemOf(name)) ?? folder.SplitOf(name);

    /// <summary>Returns the files that describe a dataset's objects, and notes its other COCO files.</summary>
    public static CocoFile[] Find(AnnotatedFolder folder)
    {
        CocoFile[] all = [.. folder.With(".json").Select(file => new CocoFile(folder, file)).Where(static file => file.IsCoco())];
        // COCO has captions and keypoints of the same images, and datasets often keep the file from which their splits were cut.
        CocoFile[] files =
            Prefer(all, static file => Path.GetFileName(file.Name).StartsWith("instances", StringComparison.OrdinalIgnoreCase));
        if (files.Any(static file => file.Split == RowRole.Training)) files = Prefer(files, static file => file.Split is not null);
        foreach (CocoFile file in all.Except(files))
        {
            folder.Findings.Note(NoticeCode.UnusedFile, "ignored [other COCO file]", folder.PathOf(file.Name));
        }

        return files;

        static CocoFile[] Prefer(CocoFile[] files, Func<CocoFile, bool> isPreferred) =>
            files.Any(isPreferred) ? [.. files.Where(isPreferred)] : files;
    }

    /// <summary>Reads a number, which some tools write as a string; NaN if it is none.</summary>
    public static double ReadNumber(JsonElement? value)
    {
        if (value is not { ValueKind: JsonValueKind.Number } number) return AnnotatedImages.Number(value?.ToString());
        return number.TryGetDouble(out double exact) ? exact : double.NaN;
    }

    /// <summary>Reads the file in one pass. An annotation of an unknown image or category is refused or skipped as a bad box.</summary>
    /// <param name="readShape">Returns the part of an annotation that is to stay in memory.</param>
    /// <exception cref="InvalidDataException">The file is damaged.</exception>
    public CocoContents<T> Read<T>(Func<JsonItem, T> readShape)
    {
        string path = folder.PathOf(name);
        var contents = new CocoContents<T>(readShape);
        try
        {
            using Stream json = folder.OpenText(name).OpenUtf8();
            Dictionary<string, bool> areLists = JsonItems.Read(json, contents.Add);
            foreach (string list in (string[])["categories", "images", "annotations"])
            {
                bool isOptional = list == "annotations";
                if (!areLists.GetValueOrDefault(list, isOptional)) throw new JsonException($"it lacks the list '{list}'");
            }
        }
        catch (Exception error) when (error is JsonException or InvalidOperationException)
        {
            throw new InvalidDataException(
                $"{path} is not a valid COCO file: {error.Message.TrimEnd('.')}; correct it or export it again", error);
        }

        contents.Resolve((place, problem) => folder.Findings.BadBox($"{path}, {place}", problem));
        return contents;
    }

    // By its text, so that a truncated file is refused instead of being taken for another kind. A list holds a model's results.
    private bool IsCoco()
    {
        const int BlockBytes = 1 << 14, Overlap = 16;
        EncodedText text = folder.OpenText(name);
        using Stream json = text.OpenBytes();
        Span<byte> block = stackalloc byte[BlockBytes];
        int length = json.ReadAtLeast(block, BlockBytes, throwOnEndOfStream: false);
        if (block[..length] is [(byte)'{', 0, ..] or [0, (byte)'{', ..]) throw text.RefuseZero(line: 1);
        if (block[..length].TrimStart(" \t\r\n"u8) is [(byte)'[', ..]) return false;
        while (block[..length].IndexOf("\"file_name\""u8) < 0 && block[..length].IndexOf("\"image_id\""u8) < 0)
        {
            if (length < BlockBytes) return false;
            block[^Overlap..].CopyTo(block);
            length = Overlap + json.ReadAtLeast(block[Overlap..], BlockBytes - Overlap, throwOnEndOfStream: false);
        }

        return true;
    }
}
