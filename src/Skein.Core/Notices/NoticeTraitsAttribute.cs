using System.Reflection;

namespace Skein.Core.Notices;

/// <summary>Declares how the notices of a <see cref="NoticeCode"/> are shown and published.</summary>
[AttributeUsage(AttributeTargets.Field)]
internal abstract class NoticeTraitsAttribute(NoticeLevel level) : Attribute
{
    public NoticeLevel Level => level;

    /// <summary>Whether the notice concerns how the job ran, rather than its data, model or metrics.</summary>
    public bool IsOperational { get; set; }

    /// <summary>Whether a private run may publish the notice, because it reveals nothing about the data or the participants.</summary>
    public bool IsPublishable { get; set; }

    /// <summary>
    /// The label of a fact that needs no action; null for a real notice. Such a fact is printed as a line of the data summary or the plan,
    /// and is not among a job's notices.
    /// </summary>
    public string? Label { get; set; }

    /// <summary>Returns the traits of a code; null if this release does not know it.</summary>
    public static NoticeTraitsAttribute? Find(NoticeCode? code) =>
        typeof(NoticeCode).GetField($"{code}")?.GetCustomAttribute<NoticeTraitsAttribute>();
}

/// <inheritdoc cref="NoticeLevel.Note"/>
[AttributeUsage(AttributeTargets.Field)]
internal sealed class NoteAttribute() : NoticeTraitsAttribute(NoticeLevel.Note);

/// <inheritdoc cref="NoticeLevel.Warning"/>
[AttributeUsage(AttributeTargets.Field)]
internal sealed class WarningAttribute() : NoticeTraitsAttribute(NoticeLevel.Warning);
