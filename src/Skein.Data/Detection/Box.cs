using System.Numerics;

namespace Skein.Data.Detection;

/// <summary>An object in an image. Its edges are fractions of the upright image's width and height, from the top left corner.</summary>
internal readonly record struct Box(string Label, float Left, float Top, float Right, float Bottom, float Score = 1)
{
    /// <summary>Whether it is a COCO crowd: a region of many objects, in which a detection is neither right nor wrong.</summary>
    public bool IsCrowd { get; init; }

    public float Width => Right - Left;

    public float Height => Bottom - Top;

    public float Area => Width * Height;

    public Vector4 ToEdges() => new(Left, Top, Right, Bottom);

    public Box WithEdges(Vector4 edges) => this with { Left = edges.X, Top = edges.Y, Right = edges.Z, Bottom = edges.W };

    public float Intersection(in Box other) =>
        Math.Max(0, Math.Min(Right, other.Right) - Math.Max(Left, other.Left))
        * Math.Max(0, Math.Min(Bottom, other.Bottom) - Math.Max(Top, other.Top));

    public float IntersectionOverUnion(in Box other) =>
        Intersection(other) is > 0 and var shared ? shared / (Area + other.Area - shared) : 0;

    /// <summary>Returns the box between two opposite corners, which may be given in any order.</summary>
    public Box Between(float x1, float y1, float x2, float y2) =>
        this with { Left = Math.Min(x1, x2), Top = Math.Min(y1, y2), Right = Math.Max(x1, x2), Bottom = Math.Max(y1, y2) };

    /// <summary>Returns the part that lies inside the image.</summary>
    public Box Clip() => Between(Math.Clamp(Left, 0, 1), Math.Clamp(Top, 0, 1), Math.Clamp(Right, 0, 1), Math.Clamp(Bottom, 0, 1));
}
