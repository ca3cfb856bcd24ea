using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data.Images;

namespace Skein.Preprocessing.Images;

/// <summary>A network's input of a fixed size. It chooses the <see cref="ScanTransform"/> of each picture.</summary>
/// <param name="Height">Its number of rows.</param>
/// <param name="Width">Its number of columns.</param>
/// <param name="KeepsProportions">Whether an image of another shape is padded. Otherwise it is stretched.</param>
internal readonly record struct InputCanvas(int Height, int Width, bool KeepsProportions)
{
    /// <summary>The field of the preprocessing in <c>model.json</c> that holds <see cref="KeepsProportions"/>.</summary>
    public const string Field = "keeps_proportions";

    /// <summary>The shade of the padding, which is near the mean of photos.</summary>
    public const byte Padding = 114;

    // Rounding the input's sides has already stretched the training images a little.
    private const float HarmlessDistortion = 1.25f;

    // An image whose longer side gets less of the input's has smaller objects than most training images.
    private const float HarmlessScale = 0.7f;

    /// <summary>Reads the <see cref="Field"/>, which a model may lack.</summary>
    /// <exception cref="InvalidDataException">It is not a Boolean.</exception>
    public static bool ReadKeepsProportions(JsonNode? preprocessing) => preprocessing?[Field]?.GetValueKind() switch
    {
        null or JsonValueKind.False => false,
        JsonValueKind.True => true,
        _ => throw new InvalidDataException($"model.json is damaged: '{Field}' must be true or false"),
    };

    /// <summary>
    /// Returns the canvas on which a detector predicts for an image. A portrait frame would shrink to fit a landscape canvas, and the
    /// reverse, so they get one with swapped sides, which a convolutional network takes as well.
    /// </summary>
    public InputCanvas Orient((int Height, int Width) image)
    {
        bool liesAcross = Math.Sign(image.Height - image.Width) * Math.Sign(Height - Width) < 0;
        return KeepsProportions && liesAcross ? this with { Height = Width, Width = Height } : this;
    }

    /// <summary>Returns the way of a picture to this canvas, given its view.</summary>
    public ScanTransform Plan(VoxelOrder view) => new(view, Place(view.SliceSize), (Height, Width));

    public Letterbox Place((int Height, int Width) image) =>
        KeepsProportions ? Letterbox.Fit(image, (Height, Width)) : Letterbox.Stretch(image, (Height, Width));

    /// <summary>Returns whether an image is stretched or shrunk so much that its objects may be missed.</summary>
    public bool Distorts((int Height, int Width) image)
    {
        Letterbox place = Place(image);
        if (!KeepsProportions) return place.Distortion > HarmlessDistortion;
        return Math.Max(place.Content.Height, place.Content.Width) < HarmlessScale * Math.Max(Height, Width);
    }

    /// <summary>Resizes an image as <see cref="BilinearResize.Fit"/> does, and pads it.</summary>
    public void Draw(ReadOnlySpan<byte> pixels, (int Height, int Width) image, PixelRange? range, Span<byte> canvas)
    {
        Letterbox place = Place(image);
        (int height, int width) = place.Content;
        int channels = canvas.Length / (Height * Width);
        BilinearResize.Fit(pixels, image.Height, image.Width, range, canvas[..(height * width * channels)], height, width);
        place.Pad(canvas, Padding);
    }
}
